"""Makes a share session a worker of a queue."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from itertools import chain

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.kafka.backend.native import batch_of
from woodpecker.kafka.backend.refusals import refused
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.share_fetch_api import AcquiredRecords
from woodpecker.kafka.wire.tables import Part
from woodpecker.streaming.codec.kafka_records import head_with
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.channels.leader_epochs import LeaderEpochs
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.queues.rules import Blame, Loss
from woodpecker.streaming.core.queues.spans import Range, merged
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.ownership import claim
from woodpecker.streaming.node.queues.chunks import Handout
from woodpecker.streaming.node.queues.queue import Queue

INT16_MAX = 0x7FFF
REJECTED = "rejected by a member of the share group"
RELEASED = "released by a member of the share group"


def _ignore(_count: int, _size_bytes: int) -> None:
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class Taken:
    """Has record batches, and those of their offsets that are locked for the client, in order."""

    records: Sequence[Part]
    acquired: Sequence[AcquiredRecords]


class QueueWorker:
    """Collects the messages that a queue locks for one session, as Kafka's record batches.

    It holds the session's locks in one partition, during one term of its leader.

    Attributes:
        ended: Why it can no longer be used.
    """

    def __init__(
        self, leader: PchannelLeader, queue: Queue, topic: str, epochs: LeaderEpochs
    ) -> None:
        self.topic = topic
        self.ended: KafkaRefusal | None = None
        self._leader = leader
        self._queue = queue
        self._epochs = epochs
        self._handouts: list[Handout] = []
        self._on_change: Callable[[int, int], None] = _ignore
        self._offered_bytes = 0
        self._worker = queue.attach(
            self._on_messages, self._on_end, is_kafka=True, reports_running=True
        )

    @property
    def lock_ms(self) -> int:
        """How long a message stays locked."""
        return self._queue.settings.ack_wait_ms

    @property
    def owner(self) -> str | None:
        """The owner of the queue, as ``may_change`` takes it."""
        return self._leader.sequenced.owner_of(self._queue.vcid, self._queue.name)

    def claim(self, owner: str) -> None:
        """Give the queue an owner, unless it has one. Raises: KafkaRefusal."""
        try:
            claim(self._leader, self._queue.vcid, self._queue.name, owner)
        except Refused as error:
            raise refused(error.refusal) from error

    @property
    def held(self) -> int:
        """The number of messages that the client has locked."""
        return self._worker.held

    @property
    def is_reserved(self) -> bool:
        """Whether it has locked a suspect, beside which the client must get no other message."""
        return self._worker.is_reserved

    def offer(
        self, count: int, size_bytes: int, on_change: Callable[[int, int], None], *, is_first: bool
    ) -> None:
        """Lock up to so many messages, now or when they come.

        ``on_change`` gets their number and the room that they use up, or zeros if the partition has
        ended. With ``is_first``, the response is empty, and its first batch may exceed the size.
        """
        self._on_change, self._offered_bytes = on_change, size_bytes
        if self.ended is None:
            self._worker.may_overdraw = is_first
            self._worker.set_credit(count, size_bytes)

    def withdraw(self) -> None:
        """Lock no more messages."""
        self._on_change = _ignore
        if self.ended is None:
            self._worker.set_credit(0)

    def put_back(self) -> None:
        """Release the messages that ``take`` would return, without counting their delivery."""
        unsent, self._handouts = self._handouts, []
        if unsent and self._worker.ended is None:
            self._worker.settle(
                Disposition.RELEASE, [(handout.first, handout.end) for handout in unsent]
            )

    def take(self, *, whole_batches: bool, is_only: bool) -> Taken | None:
        """Return the messages that were locked since the last call, if there are any.

        With ``whole_batches``, the rest of the last record batch is locked too. ``is_only`` says
        that the session holds nothing in other partitions.
        """
        if not self._handouts:
            self._leader.check_ownership_if_stale()
            return None
        last = self._handouts[-1]
        if whole_batches and last.chunk.record_batch is not None and last.deliveries == 1:
            self._queue.lock_rest(self._worker, last)
        # A lock may have expired while the fetch was waiting, and the message may have come again.
        handouts = [
            handout
            for handout in self._handouts
            if self._worker.holds([(handout.first, handout.end)])
        ]
        handouts.sort(key=lambda handout: (handout.first, -handout.deliveries))
        self._handouts = []
        acquired: list[AcquiredRecords] = []
        records: list[Part] = []
        sent_end = 0
        for handout in handouts:
            if acquired and handout.first <= acquired[-1].last_offset:
                continue
            if handout.first < sent_end and handout.chunk.record_batch is None:
                # A redriven copy in a gap of the batch that was just added needs its own fetch.
                self._worker.settle(Disposition.RELEASE, [(handout.first, handout.end)])
                continue
            if (
                handout.suspicion
                and handout.suspicion.group == 1
                and (handout.suspicion.is_alone or self.is_reserved)
            ):
                is_alone = is_only and self.is_reserved
                self._worker.blame(handout.first, Blame.EVERYTHING if is_alone else Blame.EXPIRY)
            count = min(handout.deliveries, INT16_MAX)
            acquired.append(
                AcquiredRecords(
                    first_offset=handout.first, last_offset=handout.end - 1, delivery_count=count
                )
            )
            if handout.first >= sent_end:
                records += self._records_of(handout)
                sent_end = handout.end if handout.chunk.record_batch is None else handout.chunk.end
        return Taken(records=records, acquired=acquired)

    def settle(
        self, dispositions: Mapping[Disposition, Sequence[Range]]
    ) -> asyncio.Future[KafkaRefusal | None]:
        """Apply all acknowledgements or none. The future has None once they are durable.

        Raises:
            KafkaRefusal: INVALID_RECORD_STATE if the client lacks a lock, or the reason in ``ended``.
        """
        if self.ended is not None:
            raise self.ended
        if not self._worker.holds(merged(chain.from_iterable(dispositions.values()))):
            text = (
                "some of these messages are not locked for this member, or their locks have expired"
            )
            raise KafkaRefusal(Error.INVALID_RECORD_STATE, text)
        try:
            for disposition, ranges in dispositions.items():
                reason = REJECTED if disposition is Disposition.REJECT else RELEASED
                self._worker.settle(disposition, ranges, reason=reason)
        except refusals.Refused as error:
            raise refused(error.refusal) from error
        outcome: asyncio.Future[KafkaRefusal | None] = asyncio.get_running_loop().create_future()

        def answer(refusal: refusals.Refusal | None) -> None:
            if not outcome.done():
                outcome.set_result(None if refusal is None else refused(refusal))

        self._queue.when_durable(answer)
        return outcome

    def close(self, *, is_clean: bool) -> None:
        """Return all messages that the client holds. ``is_clean``: the client is still alive."""
        self.ended = self.ended or KafkaRefusal(
            Error.SHARE_SESSION_NOT_FOUND, "the session has ended"
        )
        self.put_back()
        if is_clean and self.held:
            self._worker.abandon(Loss.QUIT, self._worker.held_ranges())
        self._worker.detach()
        # A fetch on another connection may be waiting.
        self._on_change(0, 0)

    def _on_messages(self, handouts: Sequence[Handout]) -> None:
        self._handouts += handouts
        count = sum([handout.end - handout.first for handout in handouts])
        # The credit is also used up when the next batch does not fit, which ends the fetch's wait.
        self._on_change(count, max(self._offered_bytes - self._worker.credit_bytes, 1))

    def _on_end(self, refusal: refusals.Refusal) -> None:
        self.ended = refused(refusal)
        self._on_change(0, 0)

    def _records_of(self, handout: Handout) -> Sequence[Part]:
        chunk = handout.chunk
        epoch = self._epochs.of(chunk.term)
        if chunk.record_batch is not None:
            head = head_with(chunk.offset, epoch, chunk.record_batch)
            return head, memoryview(chunk.record_batch)[len(head) :]
        out = handout.outgoing()
        return (batch_of(out.messages, offset=handout.first, ticks=out.ticks, leader_epoch=epoch),)
