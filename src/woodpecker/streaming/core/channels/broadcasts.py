"""Broadcasts: one message that is appended exactly once to each of several channels.

A broadcast is a sequence of idempotent steps, so a new coordinator can finish it after a crash:

1. Take an id, which the counters list as unfinished.
2. Store the caller's key, and then the record as PENDING. From here on, the broadcast will finish.
3. Append one control batch to each target.
4. Store the results as DONE, and remove the id from the counters.

- [C25] An id is listed before it is used, so no broadcast below the lowest listed id, the *floor*,
  can still begin. A log refuses ids below the floor that it knows, and skips repeats above it.
- [C26] A new coordinator fences older ones by writing its epoch into the counters, and only then
  looks for unfinished broadcasts. So it finds them all. Otherwise two
  broadcasts that share a resource could have different orders in different logs.
- A listed id without a record gets a tombstone, so that a late attempt to begin it fails.
- [C825] Barriers, and broadcasts that share a resource, reach each partition in the order of their ids.
  All their other steps overlap.
- [C890] A repeat of a key goes to the channels that have replaced its targets. It is a new broadcast
  that starts with the results of the other targets, and takes the key over.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Protocol

from woodpecker.streaming.core.broadcast_origin import ORIGIN, BroadcastCopy
from woodpecker.streaming.core.channels.modes import is_restored
from woodpecker.streaming.core.records import (
    BroadcastExpiry,
    BroadcastKey,
    BroadcastRecord,
    BroadcastResult,
    BroadcastState,
    Counters,
    VchannelRecord,
    partition_name,
    partition_number,
)
from woodpecker.streaming.core.values import Properties

NEVER_BEGUN = "never begun"
GENERATED_KEY_S = 3_600  # the least time for which a key that the client has generated is kept
REMEMBER_MAX_S = 1 << 32
# With its origin added, a message still stays below the limits of all other messages.
MOST_PROPERTIES, PROPERTIES_MAX_BYTES = 1_000, 32 << 10
_BARRIERS = "\0barriers"  # the order that all barriers share


class Deposed(Exception):
    """A newer coordinator has written the counters."""


def fenced(counters: Counters, epoch: int) -> Counters:
    """Return the counters with older coordinators fenced off. Raises: Deposed."""
    if counters.epoch > epoch:
        raise Deposed
    return replace(counters, epoch=epoch)


def listed(counters: Counters, epoch: int) -> Counters:
    """Return the counters with ``next_broadcast`` taken and unfinished. Raises: Deposed."""
    if counters.epoch != epoch:
        raise Deposed
    number = counters.next_broadcast
    return replace(counters, next_broadcast=number + 1, unfinished=(*counters.unfinished, number))


def ended(counters: Counters, number: int) -> Counters:
    """Return the counters without a finished broadcast. Any coordinator may store this."""
    left = tuple(other for other in counters.unfinished if other != number)
    return replace(counters, unfinished=left)


def floor(counters: Counters) -> int:
    """The lowest id that may still be appended."""
    return min(counters.unfinished, default=counters.next_broadcast)


def is_finished(counters: Counters, number: int) -> bool:
    """Whether an id was given out and released. If it then has no record, that has expired."""
    return number < counters.next_broadcast and number not in counters.unfinished


def tombstone(number: int) -> BroadcastRecord:
    """Return the record for an id whose broadcast never began."""
    return BroadcastRecord(
        id=number,
        key="",
        targets=(),
        payload=b"",
        state=BroadcastState.DONE,
        reason=NEVER_BEGUN,
    )


def is_tombstone(record: BroadcastRecord) -> bool:
    """Whether nothing was appended under the record's id, and nothing ever will be."""
    return record.reason == NEVER_BEGUN


def missing(record: BroadcastRecord) -> Sequence[tuple[str, int]]:
    """Return the channel and vcid of each target that has no result yet."""
    known = {result.channel for result in record.results}
    return [target for target in record.targets if target[0] not in known]


def ids_of(key: BroadcastKey) -> tuple[int, ...]:
    """Return the ids that a key may stand for. The first that has begun and not expired counts."""
    return (key.id, key.before) if key.before else (key.id,)


def channel_of(target: VchannelRecord) -> str:
    """Return the name of the channel that a partition belongs to."""
    return target.topic or target.name


def successors(done: BroadcastRecord, targets: Iterable[VchannelRecord]) -> list[VchannelRecord]:
    """Return the partitions that have been created under the names of a broadcast's targets."""
    vcids = dict(done.targets)
    return [target for target in targets if target.vcid > vcids.get(target.name, target.vcid)]


def has_copy(
    done: BroadcastRecord,
    successor: VchannelRecord,
    originals: Mapping[int, int],
    created_tick: int,
) -> bool:
    """Whether a successor was restored from a backup that has the broadcast.

    Args:
        originals, created_tick: as in the successor's read point.
    """
    result = next(other for other in done.results if other.channel == successor.name)
    if result.skipped:
        return False
    if not originals:
        # Versions up to 0.5.0 did not note where a backup ended. They never sent a second copy.
        return is_restored(successor.pchannel) and 0 < created_tick <= result.tick
    return result.seq < originals.get(dict(done.targets)[successor.name], 0)


def continued(
    done: BroadcastRecord, new: BroadcastRecord, targets: Sequence[VchannelRecord]
) -> BroadcastRecord:
    """Add the other results of ``done`` to ``new``, which goes to ``targets`` alone [C890]."""
    replaced = {target.name for target in targets}
    # A new channel may have fewer partitions than the deleted one.
    counts = {target.name: target.partitions for target in targets if not target.topic}
    results = tuple(
        result
        for result in done.results
        if result.channel not in replaced and not _is_dropped(result, counts)
    )
    vcids, options = dict(done.targets), new.options
    if options is not None and options.partitions:
        options = replace(options, partitions=options.partitions + ((-1, 0),) * len(results))
    kept = tuple((result.channel, vcids[result.channel]) for result in results)
    return replace(new, targets=new.targets + kept, results=results, options=options)


def _is_dropped(result: BroadcastResult, counts: Mapping[str, int]) -> bool:
    channel = result.channel.rpartition(":")[0]
    is_partition = result.partition > 0 and result.channel == partition_name(
        channel, result.partition
    )
    return is_partition and channel in counts and result.partition >= counts[channel]


def problem_of(properties: Properties) -> str:
    """Say why a broadcast cannot have these properties, or return ""."""
    size_bytes = sum(len(name) + len(value) for name, value in properties)
    if len(properties) > MOST_PROPERTIES or size_bytes > PROPERTIES_MAX_BYTES:
        return (
            f"{len(properties)} properties of {size_bytes} bytes: a broadcast may have "
            f"{MOST_PROPERTIES} of {PROPERTIES_MAX_BYTES} bytes in all"
        )
    names = [name for name, _ in properties]
    if len(set(names)) < len(names):
        return "two properties have the same name"
    for name in names:
        if name == ORIGIN or name.startswith(b"\0"):
            return f"the name of the property {name!r} is reserved: choose another"
    return ""


def partitions_of(targets: Sequence[VchannelRecord]) -> tuple[tuple[int, int], ...]:
    """Return the ``partitions`` of a barrier's options."""
    channels: dict[str, int] = {}
    return tuple(
        (channels.setdefault(channel_of(target), len(channels)), partition_number(target))
        for target in targets
    )


def copies_of(record: BroadcastRecord) -> dict[tuple[str, int], BroadcastCopy]:
    """Return the message for each target that has no result."""
    copy = BroadcastCopy(id=record.id, payload=record.payload, type=record.type)
    if (options := record.options) is not None:
        copy = replace(copy, key=options.shown_key, properties=options.properties)
        copy = replace(copy, remember_s=options.remember_s if options.shown_key else 0)
    if options is None or not options.partitions:
        return dict.fromkeys(missing(record), copy)
    numbers: dict[int, list[int]] = {}
    for channel, number in sorted(options.partitions):
        numbers.setdefault(channel, []).append(number)
    copies = {channel: replace(copy, partitions=tuple(all_)) for channel, all_ in numbers.items()}
    partitions = dict(zip(record.targets, options.partitions, strict=True))
    return {target: copies[partitions[target][0]] for target in missing(record)}


def orders_of(record: BroadcastRecord) -> frozenset[str]:
    """Two broadcasts that share one of these have the same order in all partitions."""
    is_barrier = record.options is not None and bool(record.options.partitions)
    return frozenset((*record.resources, _BARRIERS) if is_barrier else record.resources)


class Due(Protocol):
    """A broadcast with an id that a partition may still get."""

    @property
    def orders(self) -> frozenset[str]:
        """What ``orders_of`` returns for it."""

    @property
    def is_ready(self) -> bool:
        """Whether it has begun, is stamped and is not parked."""


def sendable[AnyDue: Due](waiting: Iterable[AnyDue]) -> list[AnyDue]:
    """Return what one request may append to a partition, given all that is due there by id [C825].

    A copy is sent only behind the lower ones of its orders that are not known to be written. The
    leader writes a request from its start and skips repeats, so this holds however late it arrives.
    Any beginning of the result may be sent too.
    """
    found: list[AnyDue] = []
    blocked: set[str] = set()
    for due in waiting:
        if due.is_ready and blocked.isdisjoint(due.orders):
            found.append(due)
        else:
            blocked |= due.orders
    return found


def remembered_s(record: BroadcastRecord) -> int:
    """Return for how long the records of a broadcast stay from now on, or 0 if they do not expire."""
    is_done = record.state is BroadcastState.DONE
    return record.options.remember_s if is_done and record.options is not None else 0


def is_repeatable_in(record: BroadcastRecord, partitions: Container[str]) -> bool:
    """Return whether a broadcast to any of these partitions has a key that a caller can repeat."""
    # A record without options does not say whether its key was generated.
    has_key = record.options is None or bool(record.options.shown_key)
    return has_key and any(name in partitions for name, _ in record.targets)


def with_expiry(new: BroadcastExpiry, before: BroadcastExpiry | None) -> BroadcastExpiry:
    """Return an expiry record that has the ids of both."""
    return new if before is None else replace(new, ids=tuple(sorted({*before.ids, *new.ids})))


def settled(
    before: BroadcastRecord, results: Iterable[BroadcastResult], faults: Mapping[str, str]
) -> BroadcastRecord:
    """Return the record after all targets were tried: PARKED if any has a fault, or else DONE.

    ``faults`` gives, by channel, each error that a retry would not fix. A record that is DONE does
    not change.
    """
    if before.state is BroadcastState.DONE:
        return before
    known = {result.channel: result for result in before.results}
    known |= {result.channel: result for result in results}
    ordered = tuple(known[name] for name, _ in before.targets if name in known)
    if faults:
        reason = "; ".join(f"{name}: {why}" for name, why in sorted(faults.items()))
        return replace(before, results=ordered, state=BroadcastState.PARKED, reason=reason)
    done = replace(
        before, results=ordered, state=BroadcastState.DONE, reason="", payload=b"", resources=()
    )
    if done.options is None:
        return done
    return replace(done, options=replace(done.options, properties=(), partitions=()))


def resumed(before: BroadcastRecord, *, skip: bool) -> BroadcastRecord:
    """Return a parked record that an operator has resumed, or finished with ``skip``."""
    if before.state is not BroadcastState.PARKED:
        return before
    if not skip:
        return replace(before, state=BroadcastState.PENDING, reason="")
    return without_missing(before, f"skipped by a person: {before.reason}")


def without_missing(before: BroadcastRecord, why: str) -> BroadcastRecord:
    """Return the record as DONE, with a reason instead of a position where it has no result."""
    skipped = [BroadcastResult(channel=name, skipped=why) for name, _ in missing(before)]
    return settled(before, skipped, {})
