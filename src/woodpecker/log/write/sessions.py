"""Producer sessions of one writer: what is admitted, pending and settled."""

import asyncio
from collections.abc import Iterable
from dataclasses import replace

from woodpecker.base.runtime.shared import share_of
from woodpecker.errors import Conflict, InvalidRequest
from woodpecker.log.rules.batcher import BatchMark
from woodpecker.log.rules.producers import Fresh, Rejected, Repeat, admit, evictable
from woodpecker.log.rules.register import (
    KEPT_RESULTS,
    BatchResult,
    BlockFacts,
    Control,
    DropProducer,
    EndLog,
    GrantProducer,
    ProducerState,
    Register,
    fold,
)

MAX_PRODUCER_ID_BYTES = 200

Result = int | range


class Sessions:
    """Checks new batches against all admitted ones, and folds acknowledged ones into the register."""

    def __init__(self, register: Register, limit: int) -> None:
        self.limit = limit
        self._settled = register
        # This includes batches that are not durable yet. The producer idle longest comes first.
        self._admitted = dict(sorted(register.producers, key=lambda item: item[1].timestamp_us))
        self._pending: dict[tuple[str, int], asyncio.Future[Result]] = {}

    def repeat_of(self, mark: BatchMark) -> asyncio.Future[Result] | range | None:
        """Return the original result or its future if the batch is a repeat, or None if it is new.

        Raises: Conflict: a gap, an older epoch, an unknown producer, or a repeat that is too old.
        """
        known = self._admitted.get(mark.producer)
        verdict = admit(
            known,
            producer=mark.producer,
            epoch=mark.producer_epoch,
            sequence=mark.sequence,
        )
        match verdict:
            case Rejected(reason=reason):
                raise Conflict(reason, actual=None if known is None else known.last_sequence + 1)
            case Repeat(result=result):
                first = self._pending.get((mark.producer, mark.sequence))
                return share_of(first) if first else range(result.seq, result.seq + result.count)
            case Fresh():
                return None

    def accept(
        self, mark: BatchMark, seq: int, future: asyncio.Future[Result]
    ) -> asyncio.Future[Result]:
        """Record a batch with its first ``seq`` and its ``future``.

        Return a future for the caller.
        """
        known = self._admitted.pop(mark.producer)  # reinserted below as the most recent
        result = BatchResult(sequence=mark.sequence, seq=seq, count=mark.count)
        self._admitted[mark.producer] = replace(
            known,
            last_sequence=mark.sequence,
            results=(*known.results, result)[-KEPT_RESULTS:],
        )
        self._pending[mark.producer, mark.sequence] = future
        return share_of(future)  # a caller that cancels must not cancel a repeat's result

    def acknowledged(self, marks: Iterable[BatchMark], facts: BlockFacts) -> None:
        """Mark a block's batches as final, once it is durable and its futures are resolved."""
        for mark in marks:
            key = (mark.producer, mark.sequence)
            first = self._pending.get(key)
            # If it is pending, it belongs to a later session with the same producer id.
            if first is not None and first.done():
                del self._pending[key]
        self._settled = fold(self._settled, [facts])

    def rewind(self, in_flight: Iterable[BlockFacts]) -> None:
        """Forget the queued batches after a refusal, and keep those that are settled or in flight."""
        admitted = dict(fold(self._settled, in_flight).producers)
        order = [*(known for known in self._admitted if known in admitted), *admitted]
        self._admitted = {producer: admitted[producer] for producer in order}
        self._pending = {key: first for key, first in self._pending.items() if not first.done()}

    def settled(self) -> Register:
        """The register at the end of all that is acknowledged."""
        return self._settled

    # --- granting ---

    def grant(self, producer: str) -> tuple[list[Control], int]:
        """Return the control records to write (any evictions, then the grant) and the new epoch."""
        if (
            not isinstance(producer, str)
            or not 1 <= len(producer.encode()) <= MAX_PRODUCER_ID_BYTES
        ):
            raise InvalidRequest(
                f"producer id {producer!r}: 1 to {MAX_PRODUCER_ID_BYTES} bytes of UTF-8"
            )
        controls: list[Control] = []
        known = self._admitted.get(producer)
        if known is None:
            drops = evictable(list(self._admitted), limit=self.limit)
            controls.extend(DropProducer(id=idle) for idle in drops)
            known = ProducerState(epoch=-1)
        controls.append(GrantProducer(id=producer, epoch=known.epoch + 1))
        return controls, known.epoch + 1

    def sent(self, control: Control) -> None:
        """Apply a control record that was just queued, so that later batches are checked against it."""
        match control:
            case GrantProducer(id=producer, epoch=epoch):
                known = self._admitted.pop(producer, ProducerState(epoch=epoch))
                self._admitted[producer] = replace(known, epoch=epoch)
            case DropProducer(id=producer):
                self._admitted.pop(producer, None)
            case EndLog():
                pass

    def next_sequence_of(self, producer: str) -> int:
        """Return the sequence after the newest admitted batch.

        Raises: Conflict: the producer was evicted.
        """
        known = self._admitted.get(producer)
        if known is None:
            raise Conflict(f"producer {producer!r} was forgotten: open it again")
        return known.last_sequence + 1
