"""Bugs planted in transactions and the archive (see ``tests.kit.sim.mutants``)."""

from types import SimpleNamespace
from typing import Any

from msgspec import structs
from tests.kit.sim.mutants import Patches, mutant
from tests.kit.sim.plan import KAFKA

from woodpecker.kafka.connection import connection_order
from woodpecker.streaming.codec import slices
from woodpecker.streaming.codec.slices import BlockCopier, joined_slice
from woodpecker.streaming.core.archive import marks
from woodpecker.streaming.core.archive.overlap import Unrecorded
from woodpecker.streaming.core.cluster import sickness
from woodpecker.streaming.core.cluster.fleet import Fleet
from woodpecker.streaming.core.txn import coordinator as txn_coordinator
from woodpecker.streaming.core.txn.records import TxnDecision
from woodpecker.streaming.node.archive import compaction, copying, joining, store
from woodpecker.streaming.node.archive.purging import Purges
from woodpecker.streaming.node.read import isolation
from woodpecker.streaming.node.upkeep import sharing
from woodpecker.streaming.node.upkeep.dead_objects import DeadObjects


@mutant("a producer cannot go back to an older connection", KAFKA)
def kafka_takes_abandoned_requests() -> Patches:
    return [(connection_order, "is_abandoned", lambda *_: False)]


@mutant("a timeout raises the epoch", KAFKA)
def kafka_timeout_keeps_the_epoch() -> Patches:
    def abort(name: str, _: object) -> list[TxnDecision]:
        return [TxnDecision(transactional_id=name, is_commit=False)]

    return [(txn_coordinator, "time_out", abort)]


@mutant("readers skip aborted batches", KAFKA)
def kafka_shows_aborted_batches() -> Patches:
    judge = isolation.visibility_of  # type: ignore[attr-defined]  # the name that its caller uses

    def lenient(seq: int, **facts: Any) -> Any:
        return judge(seq, **facts | {"is_aborted": False})

    return [(isolation, "visibility_of", lenient)]


@mutant("the archive ends before the oldest open transaction", KAFKA)
def kafka_archive_passes_open_transactions() -> Patches:
    return [(copying, "copy_limit", lambda leader, _: leader.sequencer.acked)]


@mutant("a round continues each channel where the previous round left it", KAFKA)
def kafka_rounds_forget_unrecorded_offsets() -> Patches:
    newest = Unrecorded.newest

    def without_offset(self: Unrecorded, vcid: int) -> Any:
        part = newest(self, vcid)
        return part and structs.replace(
            part, extension=structs.replace(part.extension, end_offset=0)
        )

    return [(Unrecorded, "newest", without_offset)]


@mutant("only a later compaction removes a tombstone", KAFKA)
def kafka_tombstones_go_at_once() -> Patches:
    return [(compaction, "may_drop_tombstone", lambda *_, **__: True)]


@mutant("compaction keeps the newest message of each key", KAFKA)
def kafka_compaction_keeps_the_oldest() -> Patches:
    return [
        (compaction, "is_superseded", lambda offset, newest: offset == newest),
        (marks, "_AS_KEPT", bytes.maketrans(b"\1\2", b"\0\1")),
    ]


@mutant("a damaged block never gets a new checksum", KAFKA)
def kafka_join_renews_checksums() -> Patches:
    add, digest_of = BlockCopier.add, vars(slices)["xxh3_64_intdigest"]

    def trusting(self: BlockCopier, data: Any, block: Any, **more: Any) -> None:
        add(self, data, structs.replace(block, digest=digest_of(data)), **more)

    return [(BlockCopier, "add", trusting)]


@mutant("a join checks each block that it copies", KAFKA)
def kafka_join_copies_unchecked() -> Patches:
    return [(joining, "check_block", lambda *_, **__: None)]


@mutant("a streamed object is read back", KAFKA)
def kafka_join_is_not_read_back() -> Patches:
    return [(store, "running_digest", lambda: SimpleNamespace(update=len, digest=bytes))]


@mutant("the index of a joined slice describes its blocks", KAFKA)
def kafka_join_has_a_wrong_index() -> Patches:
    def early(vcid: int, old: Any, blocks: Any, *place: int) -> Any:
        first = structs.replace(blocks[0], end_offset=blocks[0].end_offset - 1)
        return joined_slice(vcid, old, [first, *blocks[1:]], *place)

    return [(joining, "joined_slice", early)]


@mutant("a purge keeps the message at the start", KAFKA)
def kafka_purge_takes_one_more() -> Patches:
    purge = Purges.purge

    async def greedy(self: Purges, vcid: int, one: Any, start: int, *more: Any) -> None:
        await purge(self, vcid, one, min(start + 1, one.end_offset - 1), *more)

    return [(Purges, "purge", greedy)]


@mutant("a leader deletes the objects that its predecessors left behind", KAFKA)
def kafka_never_sweeps() -> Patches:
    async def nothing(_: DeadObjects) -> None:
        return

    return [(DeadObjects, "sweep", nothing)]


@mutant("a parent keeps the objects that its descendants need", KAFKA)
def kafka_parent_deletes_shared_objects() -> Patches:
    return [(sharing, "is_needed", lambda *_: False)]


@mutant("a parent keeps the entries that its descendants need", KAFKA)
def kafka_parent_trims_for_itself_alone() -> Patches:
    return [(sharing, "trim_limit", lambda *_: None)]


@mutant("a member is sick only if another one does better", KAFKA)
def kafka_blames_everybody() -> Patches:
    return [(sickness, "has_witness", lambda *_: True)]


@mutant("a relapse makes the probation longer", KAFKA)
def kafka_forgets_a_relapse() -> Patches:
    return [(sickness, "probation_ms", lambda _: sickness.PROBATION_MS)]


@mutant("a sick member gets no logs", KAFKA)
def kafka_gives_logs_to_the_sick() -> Patches:
    return [(Fleet, "fit", Fleet.eligible)]
