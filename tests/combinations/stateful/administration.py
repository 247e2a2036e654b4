"""The steps that change the channel, let time pass, or disturb the service."""

import asyncio
import copy
from contextlib import suppress

from tests.combinations.stateful.cluster import TICK_STEP_S, Cluster
from tests.combinations.stateful.kafka_client import TRANSACTIONAL_ID
from tests.combinations.stateful.reading import learn_positions, policy_of
from tests.combinations.stateful.reference import ABORTED, require, require_equal
from tests.combinations.stateful.sending import Broadcast, KafkaTransaction, Produce, Send
from tests.combinations.stateful.step import Step, one_of
from tests.combinations.stateful.trial import COMPACTION, NAME
from tests.kit.kafka_sim.client import Failed

import woodpecker as wp
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.requests import ChangeChannel
from woodpecker.streaming.requests.retention import SetDefaultRetention

MAX_PARTITIONS = 4


class Wait(Step):
    """Time passes, in which the service archives, compacts and expires messages."""

    weight = 3

    seconds: int = one_of(5, 12, 30, 30, 130)

    async def run(self, trial):
        # Only the archive's default intervals need minutes.
        await asyncio.sleep(min(self.seconds, 30) if trial.setup.eager_archive else self.seconds)


class AddPartition(Step):
    weight = 2

    by_kafka: bool = one_of(False, True)

    async def run(self, trial):
        count = len(trial.reference.partitions) + 1
        if count > MAX_PARTITIONS:
            return
        reference = trial.reference
        ordered = [queue for queue in reference.subscriptions.values() if queue.is_ordered_by_key]
        try:
            await self._add(trial, count)
        except (Failed, wp.InvalidRequest) as error:
            # An offset that the queue has not read counts as a job, even if it holds none.
            require(ordered, "a channel without an ordered queue does not grow", str(error))
            await trial.client.alter_channel(NAME, partitions=count, force=True)
        else:
            parts = reference.partitions
            jobs = [job for queue in ordered for part in parts for job in queue.unread(part)]
            kept = [job for job in jobs if job.must_be_kept]
            require(not kept, "a channel grows under an ordered queue with jobs", str(kept))
        trial.reference.grow(count)

    async def _add(self, trial, count):
        if self.by_kafka:
            await trial.kafka.create_partitions(count)
        else:
            await trial.client.alter_channel(NAME, partitions=count)


async def _alter(trial, options):
    # A compacted channel accepts a limit only together with the option ``compact``.
    is_compacted = options.get("compact", trial.reference.policy.compact)
    compaction = {"compact": COMPACTION} if is_compacted else {}
    await trial.client.alter_channel(NAME, **options | compaction)


async def _change_policy(trial, **options):
    await _alter(trial, options)
    trial.mark_removable()
    trial.reference.policy = trial.reference.policy._replace(**options)


class SetAge(Step):
    weight = 2

    seconds: int = one_of(0, 20, 60)

    async def run(self, trial):
        await _change_policy(trial, retention_age_s=self.seconds)


class FollowDefaultAge(Step):
    """Sets the cluster's default retention, and makes the channel follow it."""

    weight = 0.5

    seconds: int = one_of(0, 20, 60)

    async def run(self, trial):
        if trial.reference.policy.compact:
            return
        for request in (
            SetDefaultRetention(retention_ms=self.seconds * 1000 or None),
            ChangeChannel(name=NAME, default_retention=True),
        ):
            await ask_coordinator(trial.client._env, request, "follow the default", changes=True)
        trial.mark_removable()
        trial.reference.policy = trial.reference.policy._replace(retention_age_s=self.seconds)


class SetSize(Step):
    size_bytes: int = one_of(1_000, 4_000, 0)

    async def run(self, trial):
        await _change_policy(trial, retention_bytes=self.size_bytes)


class SetCompaction(Step):
    on: bool = one_of(True, True, False)

    async def run(self, trial):
        await _change_policy(trial, compact=self.on)


class Trim(Step):
    """Trims one partition before the position of a message, which may be gone already."""

    weight = 2

    partition: int = one_of(0, -1)
    keep: int = one_of(1, 2, 4, 9)
    hold: bool = one_of(False, False, True)

    async def run(self, trial):
        partition = trial.reference.partition(self.partition)
        await learn_positions(trial, partition)
        known = [one for one in partition.entries[: partition.stable_end] if one.position]
        for entry in known[-self.keep :][:1]:
            handle = await trial.handle_of(partition)
            await _trim(trial, handle, entry.position, {partition.number: entry.offset}, self.hold)


class TrimAll(Step):
    """Trims every partition before its end or a time."""

    before: str | int = one_of("latest", 2, 5)
    hold: bool = one_of(False, True)
    old_handle: bool = one_of(False, True)

    async def run(self, trial):
        handle = await trial.handle(old=self.old_handle)
        await _trim(trial, handle, *trial.resolve(self.before), self.hold)


async def _require_refusal_by_mirror(trimming):
    try:
        require(False, "a mirror accepts a trim", await trimming)
    except wp.InvalidRequest as error:
        require("read-only mirror" in str(error), "a mirror's refusal is unclear", error)
    except Failed as failed:
        require_equal(failed.error, Error.POLICY_VIOLATION, "a mirror's error code")


async def _trim(trial, handle, before, offsets, hold):
    reference = trial.reference
    if reference.is_mirrored:
        await _require_refusal_by_mirror(handle.trim(before, force=not hold))
        return
    await trial.observe()
    result = await handle.trim(before, force=not hold)
    trial.mark_removable()
    readable = reference.readable()
    certain = [one for one in readable if one.must_be_kept]
    expect_trim(trial, offsets, hold=hold)
    await trial.observe()
    least, most = (sum(not one.is_kept for one in some) for some in (certain, readable))
    require(least <= result.messages <= most, "a trim's count differs", f"{result}, not {most}")


def expect_trim(trial, offsets, *, hold):
    """Tell the reference of a trim before an offset in each of some partitions."""
    reference = trial.reference
    holders = reference.trim_holders if hold else ()
    for number, offset in offsets.items():
        partition = reference.partitions[number]
        # A subscription's position, at which the trim stops, is known only within these bounds.
        # It may share a seq with the last acknowledged message, which then stays too.
        least = min([offset, *(max(0, one.lowest_position(partition) - 1) for one in holders)])
        most = min([offset, *(one.first_needed(partition) for one in holders)])
        if any(one.may_be_overtaken for one in holders):
            least = 0
        reference.cut(partition, partition.trim_point(least), "trim")
        for entry in partition.entries[:most]:
            entry.may_expire |= entry.offset < partition.trim_point(most)


class DeleteRecords(Step):
    weight = 2

    partition: int = one_of(0, -1)
    keep: int = one_of(0, 1, 2, 4, 9)

    async def run(self, trial):
        partition = trial.reference.partition(self.partition)
        offset = max(0, partition.stable_end - self.keep)
        deleting = trial.kafka.delete_records(partition.number, offset)
        if trial.reference.is_mirrored:
            await _require_refusal_by_mirror(deleting)
            return
        policy = trial.reference.policy
        if policy.compact and not policy.retention_age_s and not policy.retention_bytes:
            try:
                require(False, "a compacted topic accepts DeleteRecords", await deleting)
            except Failed as failed:
                require_equal(
                    failed.error, Error.POLICY_VIOLATION, "a compacted topic's error code"
                )
            return
        holders = trial.reference.stored_subscriptions.values()
        try:
            start = await deleting
        except Failed as failed:
            require_equal(failed.error, Error.POLICY_VIOLATION, "a held topic's error code")
            is_held = any(
                one.may_be_overtaken or one.lowest_position(partition) < offset for one in holders
            )
            require(is_held, "DeleteRecords is refused although nothing is held", offset)
            return
        is_held = any(one.first_needed(partition) < offset for one in holders)
        require(not is_held, "DeleteRecords passes a subscription", offset)
        trial.reference.cut(partition, offset, "DeleteRecords")
        require(start >= offset, "DeleteRecords returns too low a start", start)


class Recreate(Step):
    """Deletes the channel, and creates another one with its name."""

    weight = 0.5

    partitions: int = one_of(1, 2)

    async def run(self, trial):
        deleted, has_group_moved = trial.old_handle, trial.reference.has_group_moved
        if trial.reference.is_protected:
            with suppress(wp.InvalidRequest):
                await trial.client.delete_channel(NAME)
                require(False, "a protected channel is deleted", NAME)
            await trial.client.alter_channel(NAME, protected=False)
        await trial.client.delete_channel(NAME)
        await trial.stop_application()
        await self.create(trial)
        trial.reference.has_group_moved = has_group_moved
        trial.bookmarks.clear()
        await trial.kafka.init_producer(None)
        await trial.kafka.init_producer(TRANSACTIONAL_ID)
        with suppress(wp.NotFound):
            require(False, "the handle of a deleted channel works", await deleted.count())

    async def create(self, trial):
        await trial.create_channel(self.partitions)


class Protect(Step):
    """Protects the channel. The next step that deletes it checks that."""

    weight = 0

    async def run(self, trial):
        await trial.client.alter_channel(NAME, protected=True)
        trial.reference.is_protected = True


def note_leader_change(trial):
    if trial.transaction is not None:
        trial.transaction.has_changed_leader = True


class Restart(Step):
    """One member, or all of them, is killed or shut down, and starts again."""

    member: int | None = one_of(None, 0, 1)
    kill: bool = one_of(True, True, False)

    async def run(self, trial):
        note_leader_change(trial)
        if self.kill:
            await trial.cluster.kill(self.member)
        else:
            await trial.cluster.stop(self.member)
        await trial.cluster.start()


class MoveLog(Step):
    partition: int = one_of(0, -1)

    async def run(self, trial):
        note_leader_change(trial)
        handle = await trial.handle_of(trial.reference.partition(self.partition))
        await trial.cluster.move(handle.pchannel)


RETRIED = {
    "send": Send(how="send", count=3),
    "produce": Produce(count=3),
    "transaction": KafkaTransaction(),
    "broadcast": Broadcast(),
    "delete records": DeleteRecords(keep=1),
}
DELAYS_MS = (2, 4, 6, 8, 10, 13, 16, 20, 25, 30, 40)


class CrashDuring(Step):
    """A member is killed during a call, which the client retries. It must take effect once."""

    call: str = one_of(*RETRIED)
    after_ms: int = one_of(*DELAYS_MS)
    member: int | None = one_of(None, 0, 1)

    async def run(self, trial):
        trial.was_interrupted = True
        call = asyncio.create_task(RETRIED[self.call].run(trial))
        await asyncio.sleep(self.after_ms / 1000)
        await Restart(member=self.member).run(trial)
        await call


class CrashDuringAlter(Step):
    """The client dies together with the service. Whatever the channel then reports must be true."""

    option: str = one_of("retention_age_s", "retention_bytes", "compact", "partitions")
    after_ms: int = one_of(*DELAYS_MS)

    async def run(self, trial):
        reference = trial.reference
        old = reference.policy._asdict() | {"partitions": len(reference.partitions)}
        value = {
            "retention_age_s": 0 if old["retention_age_s"] else 20,
            "retention_bytes": 0 if old["retention_bytes"] else 1_000,
            "compact": not old["compact"],
            "partitions": min(old["partitions"] + 2, MAX_PARTITIONS),
        }[self.option]
        call = asyncio.create_task(_alter(trial, {self.option: value}))
        await asyncio.sleep(self.after_ms / 1000)
        is_confirmed = not call.cancel()
        await Restart().run(trial)
        handle = await trial.handle()
        found = policy_of(handle)._asdict() | {"partitions": handle.partitions}
        if is_confirmed or found != old:
            require_equal(found, old | {self.option: value}, "the altered channel")
        trial.mark_removable()
        reference.policy = policy_of(handle)
        reference.grow(handle.partitions)


class BackUp(Step):
    async def run(self, trial):
        directory = trial.directory / f"backup-{len(trial.moments)}"
        await trial.back_up(directory)
        trial.mark_removable()
        trial.backup = directory, copy.deepcopy(trial.reference)


class Restore(Step):
    """The application moves to a restored copy of the newest backup, and keeps its bookmarks."""

    async def run(self, trial):
        if trial.backup is None:
            await BackUp().run(trial)
        directory, reference = trial.backup
        await trial.stop_application()
        await trial.client.close()
        await trial.cluster.close()
        restored = Cluster(trial.setup, f"restored in step {len(trial.moments)}")
        await restored.restore(directory)
        await trial.connect(restored)
        handle = await trial.handle()
        if handle.vcid != trial.old_handle.vcid:
            trial.bookmarks.clear()
        trial.old_handle, trial.reference = handle, copy.deepcopy(reference)
        await trial.kafka.init_producer(TRANSACTIONAL_ID)
        trial.reference.end_transaction(ABORTED, trial.now_s)


class BringBack(Recreate):
    """Deletes the channel, and restores it alone from the newest backup, perhaps beside a crash."""

    weight = 0

    partitions: int = 1
    crash_after_ms: int = one_of(0, 0, 20, 40, 60, 80, 120)

    async def run(self, trial):
        if trial.backup is None:
            await BackUp().run(trial)
        await super().run(trial)

    async def create(self, trial):
        directory, reference = trial.backup
        # Like a new leader, the restored log begins above every tick that its source may have shown.
        await asyncio.sleep(TICK_STEP_S)
        restoring = asyncio.create_task(trial.cluster.bring_back(directory, NAME, trial.client))
        if self.crash_after_ms:
            await asyncio.sleep(self.crash_after_ms / 1000)
            await Restart().run(trial)
        await restoring
        trial.old_handle, trial.reference = await trial.handle(), copy.deepcopy(reference)
        trial.reference.end_transaction(ABORTED, trial.now_s, has_markers=False)


def with_single_restores(kinds, rng):
    """Return the kinds of steps with one or two restores of the channel among them."""
    found = list(kinds)
    for _ in range(rng.choice((1, 2))):
        found.insert(rng.randrange(3, len(found) + 1), BringBack)
    return found
