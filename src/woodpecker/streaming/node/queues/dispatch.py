"""Matches a queue's offers with the messages in memory, and locks them for its workers."""

from collections.abc import Callable, Mapping
from typing import Protocol

from woodpecker.streaming.core.queues import rules
from woodpecker.streaming.core.queues.copies import before_copies
from woodpecker.streaming.core.queues.deliveries import Deliveries
from woodpecker.streaming.node.queues.chunks import Chunk, Handout, Part
from woodpecker.streaming.node.queues.payloads import Payloads


class Taker(Protocol):
    """The part of ``AttachedWorker`` that ``dispatch`` depends on."""

    is_kafka: bool
    credit: int
    credit_bytes: int
    may_overdraw: bool
    paid: Chunk | None

    def gets_whole(self, chunk: Chunk) -> bool:
        """Return whether it is sent the whole record batch for any part of a chunk."""

    def change_credit(self, messages: int, size_bytes: int) -> None:
        """Replace the credit without delivering anything."""


def dispatch[W: Taker](  # noqa: C901, PLR0912, PLR0915  every further call would cost each job
    state: Deliveries, payloads: Payloads, workers: Mapping[int, W], *, end: int, room: int,
    now_ms: int, most_bytes: int, small_bytes: int, reserve: Callable[[int, int], bool],
) -> dict[W, list[Handout]]:  # fmt: skip
    """Lock messages for the workers with credit, and start to read what is missing.

    Args:
        end: nothing from this offset on may be delivered yet.
        room: how many more messages may be taken in.
        most_bytes: what the quotas allow. The last handout may exceed it.
        reserve: must agree before native workers get more than ``small_bytes`` together. Kafka's
            connections reserve for themselves.
    """
    handouts: dict[W, list[Handout]] = {}
    share = rules.fair_share(state.ready.count + max(0, end - state.next_unread), len(state.credit))
    size_bytes, start, is_starved = 0, 0, False
    while state.credit:
        offer = state.offer(start) if state.ready.rows or state.alone.rows else None
        if offer is None:
            if not state.wants_more:
                break
            before = state.unfinished
            if is_starved := not payloads.admit(end, room):
                break
            room -= state.unfinished - before
            continue
        number, first, last, waiting = offer
        worker, chunk = workers[number], payloads.first_from(first)
        if most_bytes <= 0 and (chunk is None or chunk is not worker.paid):
            break
        if chunk is None or chunk.offset > first:
            payloads.read_again(first, waiting.scan_seq, end)
            # Later messages go ahead while this one is being read.
            start = state.next_unread if chunk is None else chunk.offset
            if start <= first:
                break
            continue
        part, needs_part = chunk.native, not (chunk.is_whole and worker.gets_whole(chunk))
        if part is None and needs_part and (part := payloads.unpack(chunk, first)) is None:
            break
        last = min(last, (part or chunk).end)
        if part and not part.is_whole:
            last = before_copies(state.copies, first, last)
            if payloads.skip_absent(chunk, part, first, last):
                continue
        count, cost_bytes = _portion(worker, chunk, part, last - first, share, most_bytes)
        if not worker.is_kafka:
            if size_bytes + cost_bytes > small_bytes and not reserve(size_bytes, cost_bytes):
                break
            size_bytes += cost_bytes
        elif worker.may_overdraw:
            worker.may_overdraw = False
        elif cost_bytes > worker.credit_bytes:
            worker.change_credit(0, 0)
            handouts.setdefault(worker, [])
            continue
        last, most_bytes = first + count, most_bytes - cost_bytes
        deliveries = state.lock(number, first, last, now_ms)
        worker.change_credit(worker.credit - count, worker.credit_bytes - cost_bytes)
        handout = Handout(
            chunk, part, first, last, deliveries, state.generation, cost_bytes, waiting.suspicion
        )
        handouts.setdefault(worker, []).append(handout)
        if last == chunk.end or not state.ready.overlaps(last, chunk.end):
            payloads.drop_if_spent(chunk)
    # A queue that is held up must not read on, or it would evict and read the same in turns.
    if room > 0 and (handouts or is_starved):
        payloads.read_ahead(end)
    return handouts


def _portion(
    worker: Taker, chunk: Chunk, part: Part | None, offered: int, share: int,
    most_bytes: int,
) -> tuple[int, int]:  # fmt: skip
    """Return how many of the offered messages a worker gets, and their cost in bytes."""
    if worker.is_kafka and chunk.record_batch is not None:
        # Kafka's clients are sent the whole batch for any part of it.
        return offered, len(chunk.record_batch)
    assert part is not None
    each_bytes = part.each_bytes
    count = min(offered, max(1, min(worker.credit_bytes, most_bytes) // each_bytes))
    if not worker.is_kafka:
        count = min(count, share)
    return count, count * each_bytes
