"""What a leader does with its ``Deliveries`` in one step of the model.

The clock stands at 0, so that states do not differ by time alone. A step in which time passes
looks at the clock once at a later time.
"""

from tests.kit.stream_model.queues.state import GAP, LATER_MS

from woodpecker.streaming.core.queues.deliveries import Deliveries
from woodpecker.streaming.core.queues.records import Disposition, QueueProgress

VCID, NAME = 1, "jobs"
SOON_MS = 1  # a lock that is about to expire ends then


def read(engine: Deliveries, keys: tuple[int | None, ...], delayed: tuple[int, ...] = ()) -> None:
    """Read the next offset of the channel."""
    offset = engine.next_unread
    if keys[offset] == GAP:
        engine.skip(offset, offset + 1)
    else:
        engine.admit(
            offset, offset + 1, keys=[keys[offset]], due_ms=[LATER_MS] * (offset in delayed)
        )


def deliver(engine: Deliveries, worker: int, credit: int) -> range:
    """Return the offsets that a worker gets for its credit."""
    engine.set_credit(worker, credit)
    granted = range(0)
    if offer := engine.offer():
        granted = range(*offer[1:3])
        engine.lock(worker, granted.start, granted.stop, 0)
    engine.set_credit(worker, 0)
    return granted


def say(engine: Deliveries, worker: int, what: Disposition, offset: int, delay_ms: int) -> bool:
    """Return whether the leader accepts what a worker says about a message."""
    return not engine.settle(worker, what, [(offset, offset + 1)], 0, delay_ms=delay_ms)


def reclaim(engine: Deliveries, worker: int, offset: int, limit: int) -> bool:
    """Return whether a worker gets the lock that it says it had."""
    room = max(0, limit - engine.unfinished)
    return not engine.reclaim(worker, [(offset, offset + 1)], 0, room)


def expire(engine: Deliveries, worker: int, offset: int) -> None:
    """Let one lock expire."""
    say(engine, worker, Disposition.EXTEND, offset, SOON_MS)
    engine.expire(SOON_MS)


def wait(engine: Deliveries) -> None:
    """Let the delays and all waits end."""
    engine.expire(LATER_MS)


def reconnect(engine: Deliveries, worker: int) -> None:
    """Replace a worker that has disappeared by a new one."""
    terms, order = engine.terms[worker], list(engine.terms)
    engine.detach(worker, 0 if terms.needs_lock else LATER_MS)
    engine.attach(worker, terms)
    engine.terms = {one: engine.terms[one] for one in order}
    engine.held = {one: engine.held[one] for one in order}


def gather(engine: Deliveries) -> QueueProgress:
    """Return the record of all that has happened since the last one."""
    return engine.progress(VCID, NAME)


def confirm(engine: Deliveries, record: QueueProgress) -> None:
    """Tell the engine that a record is durable."""
    engine.confirm(record)


def finish_letter(engine: Deliveries, offset: int) -> None:
    """Finish a rejected message."""
    engine.finish_rejected([(offset, offset + 1)])
