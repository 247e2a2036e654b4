"""One round of deliveries: joins the offers of the rules with the payloads that are in memory."""

from __future__ import annotations

from collections.abc import Mapping

from woodpecker.streaming.core import queue_rules as rules
from woodpecker.streaming.core.queue_deliveries import Deliveries
from woodpecker.streaming.node.queues.chunks import Chunk, Handout
from woodpecker.streaming.node.queues.payloads import Payloads
from woodpecker.streaming.node.queues.worker import Worker


def dispatch(
    state: Deliveries, payloads: Payloads, workers: Mapping[int, Worker], *, end: int, room: int,
    now_ms: int,
) -> dict[Worker, list[Handout]]:  # fmt: skip
    """Lock messages for the workers with credit, and start to read what is missing.

    Args:
        end: nothing from this offset on may be delivered yet.
        room: how many more messages may be taken in [C86].
    """
    handouts: dict[Worker, list[Handout]] = {}
    backlog = state.ready.count + max(0, end - state.next_unread)
    share, start = rules.fair_share(backlog, len(state.credit)), 0
    is_starved = False
    while state.credit:
        offer = state.offer(start)
        if offer is None:
            if state.reclaim_until_ms or state.alone or state.ready.first_from(start):
                break
            before = state.unfinished
            if is_starved := not _admit(state, payloads, end, room):
                break
            room -= state.unfinished - before
            continue
        number, first, last, waiting = offer
        worker, chunk = workers[number], payloads.first_from(first)
        if chunk is None or chunk.offset > first:
            payloads.read_again(first, waiting.place, end)
            # Later messages go ahead while this one is being read.
            start = state.next_unread if chunk is None else chunk.offset
            if start <= first:
                break
            continue
        if not worker.is_kafka:
            chunk.unpack()
        last = min(last, chunk.end)
        if payloads.skip_absent(chunk, first, last):
            continue
        count, cost_bytes = _portion(worker, chunk, last - first, share)
        last = first + count
        deliveries = state.lock(number, first, last, now_ms)
        worker.change_credit(worker.credit - count, worker.credit_bytes - cost_bytes)
        handout = Handout(chunk, first, last, deliveries, state.generation, cost_bytes)
        handouts.setdefault(worker, []).append(handout)
        if last == chunk.end or not state.ready.overlaps(last, chunk.end):
            payloads.drop_if_spent(chunk)
    # A queue that is held up must not read on, or it would evict and read the same in turns.
    if room > 0 and (handouts or is_starved):
        payloads.read_ahead(end)
    return handouts


def _admit(state: Deliveries, payloads: Payloads, end: int, room: int) -> bool:
    """Take in the next unread messages, and return whether there were any in memory."""
    first = state.next_unread
    chunk = payloads.first_from(first)
    if room <= 0 or first >= end or chunk is None or chunk.offset > first:
        return False
    last = min(chunk.end, first + room)
    keys = () if state.keys is None else chunk.keys(first, last)
    payloads.skip_absent(chunk, first, last)
    state.admit(first, last, chunk.seq, keys)
    return True


def _portion(worker: Worker, chunk: Chunk, offered: int, share: int) -> tuple[int, int]:
    """Return how many of the offered messages a worker gets, and their cost in bytes."""
    if worker.is_kafka and chunk.record_batch is not None:
        # Kafka's clients are sent the whole batch for any part of it.
        return offered, len(chunk.record_batch)
    each_bytes = -(-chunk.size_bytes // (chunk.end - chunk.offset))
    count = min(offered, max(1, worker.credit_bytes // each_bytes))
    if not worker.is_kafka:
        count = min(count, share)
    return count, count * each_bytes
