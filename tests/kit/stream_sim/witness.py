"""Checks the rules of a streaming service that concern the stores, at the moment of each change."""

from functools import cached_property

from tests.kit.sim.witness import Witness

from woodpecker.log.formats import endmark, keys
from woodpecker.log.formats.block import parse_header
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest
from woodpecker.streaming.codec import records
from woodpecker.streaming.codec.records import BROADCASTS, CHECKPOINTS
from woodpecker.streaming.core.channels.broadcasts import orders_of
from woodpecker.streaming.core.records import BroadcastRecord, BroadcastState, CheckpointsRecord


class StreamWitness(Witness):
    """Also checks the claims and checkpoints of leaders, and the order of broadcasts."""

    @cached_property
    def _pending(self) -> dict[int, BroadcastRecord]:
        return {}

    @cached_property
    def _done(self) -> dict[int, tuple[frozenset[str], dict[tuple[str, int], int]]]:
        """By id, the orders of each finished broadcast and its seq in each target."""
        return {}

    def terms(self) -> dict[str, int]:
        """Return, by the name of each claimed log, the term that has opened it last."""
        return {one.name: one.claim.number for one in self._last.values() if one.claim}

    def after_put(self, key: str, value: bytes) -> None:
        super().after_put(key, value)
        if key.startswith(CHECKPOINTS.prefix):
            self._check_checkpoints(key, records.decode(value, CheckpointsRecord, where=key))
        elif key.startswith(BROADCASTS.prefix):
            self._check_broadcast(records.decode(value, BroadcastRecord, where=key))

    def _check_broadcast(self, record: BroadcastRecord) -> None:
        begun = self._pending.pop(record.id, None)
        if record.state is BroadcastState.DONE and begun is not None:
            self._check_order(orders_of(begun), record)
        if record.state is BroadcastState.PENDING:
            self._pending[record.id] = record

    def _check_order(self, orders: frozenset[str], done: BroadcastRecord) -> None:
        vcids = dict(done.targets)
        seqs = {(one.channel, vcids[one.channel]): one.seq for one in done.results if one.seq >= 0}
        for number, (other_orders, other_seqs) in self._done.items():
            if number != done.id and not orders.isdisjoint(other_orders):
                for target in sorted(seqs.keys() & other_seqs.keys()):
                    if (number < done.id) != (other_seqs[target] < seqs[target]):
                        self._fail("C825", f"{done} and {number} are swapped in {target}")
        self._done[done.id] = orders, seqs

    def _check_checkpoints(self, key: str, record: CheckpointsRecord) -> None:
        manifest = self._last.get(records.name_of(key, CHECKPOINTS))
        end = None if manifest is None else self._stored_end(manifest)
        for ref in record.checkpoints:
            if end is not None and ref.seq > end:
                self._fail("S8", f"{key}: a checkpoint covers {ref.seq}, but the log ends at {end}")

    def _compare(self, before: Manifest, after: Manifest) -> None:
        super()._compare(before, after)
        if before.claim and after.claim and after.claim.number < before.claim.number:
            self._fail("C24", f"{after.name}: {after.claim} took the log from {before.claim}")

    def _stored_end(self, manifest: Manifest) -> int | None:
        """Return the seq up to which a log is stored without a gap, or None if nodes hold its end."""
        segment, end, number = manifest.open_segment, manifest.next_seq, 0
        if segment is None:
            return end
        if segment.kind is not Kind.OBJECT:
            return None
        while stored := self._bucket.objects.get(keys.block(manifest.log_id, segment.id, number)):
            if endmark.is_mark_size(len(stored.data)):
                break
            end, number = parse_header(stored.data, where=manifest.name).end_seq, number + 1
        return end
