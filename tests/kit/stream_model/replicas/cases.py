"""The worlds and mutants of "stream-replicas"."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from tests.kit.model.cases import Mutant, Part, World
from tests.kit.stream_model.replicas.ordering import OrderingModel, Write, copies
from tests.kit.stream_model.replicas.saving import (
    BEGIN,
    CHECK,
    CHOOSE,
    COPY,
    CUT,
    EXAMINE,
    FOLLOW,
    HEAD,
    HOLD,
    LIST,
    PIN,
    PLAN,
    READ,
    RELEASE,
    UPLOAD,
    SavingModel,
)

from woodpecker.streaming.core.read import replica_order
from woodpecker.streaming.core.read.replica_order import Front
from woodpecker.streaming.core.replicas import rules
from woodpecker.streaming.core.replicas.records import (
    KeepPolicy,
    ReplicaRecord,
    SaveLease,
    SnapshotHead,
)

RISING = ((3, 3), (4, 4))
BACKUP: dict[str, Any] = {"seqs": RISING[:1], "backup_steps": (HOLD, COPY, CUT)}
LOADING: dict[str, Any] = {"seqs": RISING[:1], "loader_steps": (CHOOSE, PIN, FOLLOW)}
RESTORED: dict[str, Any] = {"before": ((1, 1), (9, 2)), "cut_off": 2, "seqs": ((3, 3), (9, 3))}

A, B = b"a", b"b"
# Two keys swap their partitions, and an outdated writer then sends one to its former partition.
MOVING = (
    Write(0, key=A), Write(1, key=B), Write(1, key=A), Write(0, key=B), Write(2, key=B),
    Write(0, key=A),
)  # fmt: skip
GROWING = (Write(0), *copies(1, 0, 1), Write(1, key=A), Write(2, key=A), *copies(2, 0, 1, 2))
# The key is written between the copies of a barrier, once behind it and once beside it.
_FIRST, _SECOND = copies(1, 0, 1)
STRADDLING = (_FIRST, Write(0, key=A), Write(2, key=A), _SECOND, Write(1, key=B), Write(2, key=B))
# Partition 0 waits for the added one only through partition 1.
CHAINED = (Write(2, key=A), *copies(1, 1, 2), *copies(2, 0, 1), Write(0, key=A))
SKIPPED = (Write(0), *copies(1, 0, 1, without=1), Write(1), Write(0))
CROSSED = (*copies(1, 0, 1, without=1), *copies(2, 0, 1), Write(1))
# A writer that states no number of partitions goes on while only partition 0 has its cut.
HALF_CUT = (
    Write(1, key=A), Write(0, key=B), Write(1, key=A), Write(2, key=B), Write(0, key=B),
    Write(1, key=A),
)  # fmt: skip
_GROWS_AT = {MOVING: 2, GROWING: 4, STRADDLING: 1, CHAINED: 0, HALF_CUT: 3}
CUTS: dict[str, Any] = {"cuts_at": (1, 3, 3)}


def _by_sum(head: SnapshotHead, newest: SnapshotHead | None) -> str:
    sums = [sum(at.seq for at in one.positions) for one in (head, newest or head)]
    return "it is behind" if sums[0] < sums[1] else ""


def _only_positions(head: SnapshotHead, newest: SnapshotHead | None) -> str:
    return rules.obstacle(replace(head, objects=()), newest)


def _late_too(record: ReplicaRecord, head: SnapshotHead, *others: Any) -> ReplicaRecord:
    lease = SaveLease(number=head.number, token=head.token, session="")
    return replace(rules.listed(replace(record, saving=lease), head, *others), saving=record.saving)


def _despite_pins(record: ReplicaRecord, *others: Any) -> ReplicaRecord:
    return replace(rules.listed(record, *others), retired=(), pinned=())


def _despite_base(record: ReplicaRecord, *others: Any) -> ReplicaRecord:
    return replace(rules.aged(record, *others), retired=())


def _on_any_base(record: ReplicaRecord, lease: SaveLease, keep: KeepPolicy) -> ReplicaRecord:
    after = rules.begun(record, replace(lease, base=0), keep)
    return record if after == record else replace(after, saving=lease)


def _any_pin(record: ReplicaRecord, number: int) -> ReplicaRecord:
    return replace(record, pinned=(number,)) if number else record


def _despite_save(record: ReplicaRecord, *others: Any) -> Any:
    return rules.sweep_of(replace(record, saving=None), *others)


def _every_number(record: ReplicaRecord, *others: Any) -> Any:
    return rules.sweep_of(replace(record, saving=None, next_number=99), *others)


def _only_own_objects(record: ReplicaRecord, folder: Any, heads: rules.Heads) -> Any:
    own = {number: replace(head, objects=head.objects[:1]) for number, head in heads.items()}
    return rules.sweep_of(record, folder, own)


def _newest(record: ReplicaRecord, _: int) -> int:
    return record.snapshots[0].number


def _oldest_listed(record: ReplicaRecord, _: int) -> int:
    return record.snapshots[-1].number if record.snapshots else rules.START


def _among_arrived(fronts: dict[int, Front]) -> tuple[int, int] | None:
    arrived = {at: one for at, one in fronts.items() if one.last is not None}
    return replica_order.next_in_order(arrived)


def _by_keys_alone(one: Front, other: Front) -> bool:
    return one.keys is None or other.keys is None or replica_order.commute(one, other)


def _across_cuts(one: Front, other: Front) -> bool:
    return replica_order.commute(one, other._replace(first=one.last or 0))


def _commuting(commute: Callable[[Front, Front], bool]) -> dict[str, Any]:
    return {"next_in_order": partial(replica_order.next_in_order, commute=commute)}


def _saving(name: str, **changes: Any) -> World:
    return World(name=name, make=partial(SavingModel, **changes))


def _large(name: str, **changes: Any) -> World:
    return replace(_saving(name, **(changes | {"seqs": RISING})), is_large=True)


def _ordering(name: str, writes: tuple[Write, ...], **changes: Any) -> World:
    make = partial(OrderingModel, writes=writes, grows_at=_GROWS_AT.get(writes), **changes)
    return World(name=name, make=make, goal=OrderingModel.is_done)


def _broken(world: World) -> Mutant:
    return Mutant(name=world.name, make=world.make, goal=world.goal)


_WORLDS = (
    _saving("savers are each ahead in another partition"),
    _saving("the first snapshots are saved", before=(), seqs=RISING),
    _saving("only one snapshot is kept", before=((1, 1),), keep=1, seqs=RISING),
    _saving("a backup runs beside a saver", **BACKUP),
    _saving("a slow loader runs beside a saver", **LOADING),
    _large("a backup runs beside two savers", **BACKUP),
    _large("a slow loader runs beside two savers", **LOADING),
    _saving("the newest snapshot is reported during a save", seqs=RISING, may_damage=True),
    _saving("the list shrinks during a save", seqs=RISING, may_shrink=True),
    _saving("a listed snapshot is ahead of a restored channel", **RESTORED),
    _ordering("a channel grows between barriers", GROWING),
    _ordering("keys move between all partitions", MOVING),
    _ordering("cuts announce that keys move", MOVING, cuts_at=(2, 2, 2)),
    _ordering("the partitions get their cuts one after another", HALF_CUT, **CUTS),
    _ordering("a moved key is written during a barrier", STRADDLING),
    _ordering("barriers go to some of the partitions", CHAINED),
    _ordering("the copy of a barrier is skipped", SKIPPED, lacks_copy=True),
    _ordering("a missing copy makes barriers wait for each other", CROSSED, lacks_copy=True),
)
_MUTANTS = (
    _saving("snapshots are ordered by the sum of their seqs", obstacle=_by_sum),
    _saving("a saver is listed after its lease has ended", listed=_late_too),
    _saving("a deposed coordinator overwrites the record", swaps=False),
    _saving(
        "a head is listed before it is stored", steps=(PLAN, BEGIN, UPLOAD, EXAMINE, LIST, HEAD)
    ),
    _saving("the parts of a running save are garbage", sweep_of=_despite_save),
    _saving("the parts of later saves are garbage", sweep_of=_every_number),
    _saving("a base's objects go with its head", sweep_of=_only_own_objects),
    _saving("a base is evicted during its save", aged=_despite_base, may_shrink=True),
    _saving("a save builds on an evicted base", begun=_on_any_base, may_shrink=True),
    _saving(
        "a snapshot builds on the newest one",
        base_for=lambda valid, *_: valid[0],
        obstacle=_only_positions,
    ),
    _saving(
        "a base that has become the newest is shared", obstacle=_only_positions, may_damage=True
    ),
    _saving("a leased snapshot is evicted", **LOADING, listed=_despite_pins),
    _saving("a lease is taken on an evicted snapshot", **LOADING, pinned=_any_pin),
    _saving("the channel is trimmed past a leased snapshot", **LOADING, held_from=_oldest_listed),
    _saving("the channel is trimmed to the newest snapshot", held_from=_newest),
    _saving("the channel is trimmed before the list is full", before=(), held_from=_oldest_listed),
    _saving("a coordinator ignores a backup", **BACKUP, release_steps=(READ, RELEASE)),
    _saving(
        "a coordinator looks for a backup first", **BACKUP, release_steps=(CHECK, READ, RELEASE)
    ),
    _saving(
        "a backup makes its cut first",
        before=((1, 1),),
        keep=1,
        seqs=RISING[:1],
        backup_steps=(CUT, HOLD, COPY),
    ),
    _saving("the seqs of a restored channel count as the same", **RESTORED, notices_restore=False),
    _ordering("a barrier is applied at its first copy", GROWING, is_complete=lambda *_: True),
    _ordering("only one partition passes a barrier", GROWING, passes_all_copies=False),
    _ordering("a merge does not wait for tick signals", MOVING, next_in_order=_among_arrived),
    _ordering("lists with a common key commute", MOVING, **_commuting(lambda *_: True)),
    _ordering("a barrier commutes with any list", STRADDLING, **_commuting(_by_keys_alone)),
    _ordering(
        "a message is applied without a look for added partitions", MOVING, confirms_messages=False
    ),
    _ordering("a barrier is applied without that look", STRADDLING, confirms_barriers=False),
    _ordering("a cut is expected of a growth that leaves none", MOVING, always_expects_cuts=True),
    _ordering("a replica reads on during a growth", HALF_CUT, **CUTS, waits_at_cut=False),
    _ordering("an idle partition passes its cut alone", HALF_CUT, **CUTS, may_pass=lambda *_: True),
    _ordering("lists commute across a cut", HALF_CUT, **CUTS, **_commuting(_across_cuts)),
    _ordering("a pending barrier counts as incomplete", GROWING, waits_for_finish=False),
    _ordering("a skipped copy is awaited", SKIPPED, lacks_copy=True, passed_without=lambda *_: []),
    _ordering("barriers wait for each other", CROSSED, lacks_copy=True, deadlocked=lambda _: []),
)

REPLICAS = Part(name="stream-replicas", worlds=_WORLDS, mutants=tuple(map(_broken, _MUTANTS)))
