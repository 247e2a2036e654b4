"""How a replica's record changes, and what the channel must keep for it.

[C1110] Only the save that has the record's lease can be listed, and only once all its objects and
its head are stored. The lease ends in the same swap. A clock decides only when a lease is removed.

[C850] A snapshot is listed only if it is at or beyond the newest valid one in every partition. So
each listed snapshot contains all older ones, and a slow node cannot evict the usable ones.

[C1111] The two newest snapshots share no object, unless only one is kept.

[C1112] A lease is taken only on a listed snapshot. An evicted one is retired until its leases end.

[C851] The holds and trims never pass a listed or retired snapshot. Until the list is full, and while
a node replays the channel from its start, they stay at the start.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from woodpecker.log.rules.channel_snapshots import SnapshotPosition, covers
from woodpecker.streaming.core.channels.topic_attributes import Attributes
from woodpecker.streaming.core.channels.topic_policy import policy_of
from woodpecker.streaming.core.replicas.garbage import FolderSweep
from woodpecker.streaming.core.replicas.names import HEAD, number_of, save_prefix
from woodpecker.streaming.core.replicas.records import (
    ADOPTED,
    MOST_ROOT_BYTES,
    MOST_SNAPSHOTS,
    MOST_TEXT_CHARS,
    KeepOptions,
    KeepPolicy,
    ListedSnapshot,
    ReplicaRecord,
    SaveLease,
    SnapshotFolder,
    SnapshotHead,
    entry_of,
)

START = 0  # in ``pinned``
MOST_RETIRED = 50
MOST_FOLDERS = 16

Heads = Mapping[int, SnapshotHead]
"""The intact heads of a record's snapshots, by number."""


def clipped(text: str) -> str:
    """Shorten a client's text, so that a record with the most snapshots still fits its cursor."""
    plain = (char if " " <= char <= "~" and char not in '"\\' else "?" for char in text[:1_000])
    return "".join(plain)[:MOST_TEXT_CHARS]


def needed(record: ReplicaRecord) -> tuple[ListedSnapshot, ...]:
    """Return the listed and the retired snapshots."""
    return (*record.snapshots, *record.retired)


def intact(record: ReplicaRecord) -> list[ListedSnapshot]:
    """Return the listed snapshots that are not known to be damaged."""
    return [snapshot for snapshot in record.snapshots if not snapshot.problem]


# --- saving ---


def keep_after(keep: KeepPolicy, given: KeepOptions) -> KeepPolicy:
    """Return what a replica keeps once a node with these options has saved."""
    return KeepPolicy(
        snapshots=keep.snapshots if given.snapshots is None else given.snapshots,
        history_s=keep.history_s if given.history_s is None else given.history_s,
        trims=given.trims,
    )


def joined(record: ReplicaRecord, given: KeepOptions) -> ReplicaRecord:
    """Return the record that keeps at least what a new node wants, whichever node saves next."""
    if record.is_deleting:
        return record
    snapshots = max(record.keep.snapshots, given.snapshots or 0)
    history_s = max(record.keep.history_s, given.history_s or 0)
    return replace(record, keep=replace(record.keep, snapshots=snapshots, history_s=history_s))


def base_for(
    valid: Sequence[SnapshotHead], keep: KeepPolicy, folder: SnapshotFolder
) -> SnapshotHead | None:
    """Return the snapshot whose objects a save may reuse, given the valid ones, newest first."""
    for head in valid:
        is_apart = head is not valid[0] and not shares_object(head, valid[0])
        if head.objects and head.folder == folder and (keep.snapshots == 1 or is_apart):
            return head
    return None


def shares_object(head: SnapshotHead, other: SnapshotHead) -> bool:
    """Whether one lost object could destroy both snapshots."""
    names = {obj.name for obj in other.objects} if head.folder == other.folder else ()
    return any(obj.name in names for obj in head.objects)


def begun(record: ReplicaRecord, lease: SaveLease, keep: KeepPolicy) -> ReplicaRecord:
    """Return the record with the lease of a new save, or unchanged if that cannot have it."""
    bases = (0, *(snapshot.number for snapshot in record.snapshots))
    is_free = record.saving is None and not record.is_deleting
    if not is_free or lease.number != record.next_number or lease.base not in bases:
        return record
    folders = record.folders
    if lease.folder.log and lease.folder not in folders:
        folders = (lease.folder, *folders)[:MOST_FOLDERS]
    record = replace(record, is_adopting=False)
    return replace(record, saving=lease, next_number=lease.number + 1, keep=keep, folders=folders)


def is_saving(record: ReplicaRecord, number: int, token: str) -> bool:
    """Whether this save has the lease."""
    lease = record.saving
    return lease is not None and (lease.number, lease.token) == (number, token)


def ended(record: ReplicaRecord, number: int, token: str) -> ReplicaRecord:
    """Return the record after a save that will never be listed."""
    if not is_saving(record, number, token):
        return record
    return _with_list(replace(record, saving=None), record.snapshots)


def foreign_object(head: SnapshotHead, base: SnapshotHead | None) -> str:
    """Return an object that a new snapshot names, although neither its save nor its base has it."""
    own, shared = save_prefix(head.number, head.token), set(base.objects if base else ())
    for obj in head.objects:
        is_part = number_of("", obj.name) is not None and obj.name[-1].isdigit()
        if obj not in shared and not (is_part and obj.name.startswith(own)):
            return obj.name
    return ""


def obstacle(head: SnapshotHead, newest: SnapshotHead | None) -> str:
    """Say why a snapshot cannot follow the newest valid one, or return "" [C850] [C1111]."""
    if newest is None:
        return ""
    if not covers(head.positions, newest.positions):
        return f"it is behind snapshot {newest.number} in some partition"
    if head.keep.snapshots > 1 and shares_object(head, newest):
        return f"it shares an object with snapshot {newest.number}, which is now the newest one"
    return ""


def listed(
    record: ReplicaRecord, head: SnapshotHead, invalid: Collection[int], now_us: int
) -> ReplicaRecord:
    """Return the record with a new snapshot and without invalid ones, unless it is late [C1110]."""
    if not is_saving(record, head.number, head.token):
        return record
    valid = [snapshot for snapshot in intact(record) if snapshot.number not in invalid]
    kept = _kept([entry_of(head), *valid], record.keep, now_us)
    return _with_list(replace(record, saving=None), kept)


def replaces_one(record: ReplicaRecord, keep: KeepPolicy, invalid: int, now_us: int) -> bool:
    """Whether the next listing evicts a snapshot. ``invalid`` listed ones are known to be invalid."""
    new = ListedSnapshot(number=record.next_number, token="", state_us=now_us)
    kept = _kept([new, *record.snapshots], keep, now_us)
    return invalid > 0 or len(kept) <= len(record.snapshots)


def frees_messages(keep: KeepPolicy, attributes: Attributes, age_s: int | None) -> bool:
    """Whether messages go once a replica's hold has moved, given its channel's settings."""
    policy = policy_of(attributes)
    return keep.trims or policy.compact or age_s is not None or policy.retention_bytes is not None


def repeats_to_release(record: ReplicaRecord, heads: Heads) -> int:
    """Return how often the newest state must be saved again until the hold stands there [C1423]."""
    counts = [heads[one.number].messages for one in intact(record) if one.number in heads]
    if not counts or record.keep.history_s:
        return 0
    return max(0, record.keep.snapshots - counts.count(counts[0]))


def aged(record: ReplicaRecord, keep: KeepPolicy, now_us: int) -> ReplicaRecord:
    """Return the record without the snapshots that ``keep`` does not need any more."""
    if len(intact(record)) < len(record.snapshots):
        return replace(record, keep=keep)
    return _with_list(replace(record, keep=keep), _kept(record.snapshots, keep, now_us))


def _kept(
    snapshots: Sequence[ListedSnapshot], keep: KeepPolicy, now_us: int
) -> Sequence[ListedSnapshot]:
    count = keep.snapshots
    while count < len(snapshots) and not _spans_history(snapshots[count - 1], keep, now_us):
        count += 1
    kept = list(snapshots[:count])
    # The messages between them are kept too, so a gap only makes ``until`` replay more.
    while len(kept) > max(MOST_SNAPSHOTS, keep.snapshots + 1):
        inner = range(keep.snapshots, len(kept) - 1)
        del kept[min(inner, key=lambda at: kept[at - 1].state_us - kept[at + 1].state_us)]
    return kept


def _spans_history(oldest: ListedSnapshot, keep: KeepPolicy, now_us: int) -> bool:
    return not keep.history_s or oldest.state_us < now_us - keep.history_s * 1_000_000


def _with_list(record: ReplicaRecord, kept: Sequence[ListedSnapshot]) -> ReplicaRecord:
    """Replace the list, and retire what is evicted but leased [C1112]."""
    base, numbers = record.saving and record.saving.base, {snapshot.number for snapshot in kept}
    leased = [
        snapshot
        for snapshot in needed(record)
        if snapshot.number not in numbers and snapshot.number in (base, *record.pinned)
    ]
    leased.sort(key=lambda snapshot: (snapshot.number != base, -snapshot.number))
    retired = sorted(leased[:MOST_RETIRED], key=lambda snapshot: -snapshot.number)
    known = {START, *numbers, *(snapshot.number for snapshot in retired)}
    pinned = tuple(number for number in record.pinned if number in known)
    return replace(record, snapshots=tuple(kept), retired=tuple(retired), pinned=pinned)


# --- loading ---


def is_early_enough(
    snapshot: ListedSnapshot, head: SnapshotHead, until_us: int, until: Sequence[SnapshotPosition]
) -> bool:
    """Whether a snapshot has nothing at or beyond a time and some positions, if they are given."""
    is_in_time = not until_us or snapshot.state_us < until_us
    return is_in_time and (not until or covers(until, head.positions))


def pinned(record: ReplicaRecord, number: int) -> ReplicaRecord:
    """Return the record with a pin on a snapshot, or unchanged unless that is listed [C1112]."""
    numbers = (START, *(snapshot.number for snapshot in record.snapshots))
    if number in record.pinned or number not in numbers or record.is_deleting:
        return record
    return replace(record, pinned=(*record.pinned, number))


def unpinned(record: ReplicaRecord, numbers: Collection[int]) -> ReplicaRecord:
    """Return the record without these pins, and without the retired snapshots that they kept."""
    left = tuple(number for number in record.pinned if number not in numbers)
    return _with_list(replace(record, pinned=left), record.snapshots)


def damaged(record: ReplicaRecord, problems: Mapping[int, str]) -> ReplicaRecord:
    """Return the record with these snapshots marked for eviction by the next listing."""
    marked = (
        replace(snapshot, problem=clipped(problems[snapshot.number]) or "it is damaged")
        if snapshot.number in problems and not snapshot.problem
        else snapshot
        for snapshot in record.snapshots
    )
    return replace(record, snapshots=tuple(marked))


# --- releasing ---


def deleting(record: ReplicaRecord) -> ReplicaRecord:
    """Return the record of a deleted replica, which needs nothing and never changes again."""
    return replace(
        record,
        snapshots=(),
        retired=(),
        saving=None,
        pinned=(),
        stored_bytes=0,
        is_deleting=True,
        is_adopting=False,
    )


def held_from(record: ReplicaRecord, now_us: int) -> int:
    """Return the number of the snapshot from which the channel is needed, or START [C851]."""
    usable = intact(record)
    if len(usable) < record.keep.snapshots or not _spans_history(usable[-1], record.keep, now_us):
        return START
    return min(*record.pinned, *(snapshot.number for snapshot in needed(record)), usable[-1].number)


def sweep_of(record: ReplicaRecord, folder: SnapshotFolder, heads: Heads) -> FolderSweep | None:
    """Return what may leave a folder [C1113], or None while a lost head hides what is needed."""
    if record.is_adopting or any(snapshot.number not in heads for snapshot in needed(record)):
        return None
    own = [heads[snapshot.number] for snapshot in needed(record)]
    names = {obj.name for head in own if head.folder == folder for obj in head.objects}
    # 0.6.0 stored a head beside the parts, by which a restored copy can still adopt them [C1153].
    with_head = (head for head in own if not folder.log or head.form == ADOPTED)
    names.update(save_prefix(head.number, head.token) + HEAD for head in with_head)
    below = record.next_number if record.saving is None else record.saving.number
    return FolderSweep(folder=folder, below=below, needed=sorted(names))


def stored_bytes(record: ReplicaRecord, heads: Heads) -> int:
    """Return the size of what the listed and the retired snapshots take in the service's own store."""
    own = [heads[snapshot.number] for snapshot in needed(record) if snapshot.number in heads]
    objects = {(head.folder, obj) for head in own if not head.folder.store for obj in head.objects}
    # A state without objects is in its head.
    in_heads = sum(min(head.size, MOST_ROOT_BYTES) for head in own if not head.objects)
    return in_heads + sum(obj.size for _, obj in objects)
