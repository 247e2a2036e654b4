"""Stores the forks of a log among its objects, so that every later backup copies them."""

from woodpecker import Log
from woodpecker.streaming.codec.forks import decode_fork, encode_fork
from woodpecker.streaming.core.backup.history import Fork, History
from woodpecker.streaming.core.fold import Fold

PREFIX = "forks/"


async def load_history(log: Log) -> History:
    """Read all forks of a log. Raises: Corrupt, InvalidRequest, Unavailable."""
    forks = [
        decode_fork(await log.objects.get(obj.name), where=f"log {log.name!r} object {obj.name}")
        for obj in await log.objects.list(PREFIX)
    ]
    return History(tuple(forks))


async def save_fork(
    log: Log,
    fold: Fold,
    next_term: int,
    *,
    is_loss: bool,
    originals: dict[int, dict[int, int]] | None = None,
    follows_other: bool = False,
    unrelated: tuple[int, ...] = (),
) -> Fork:
    """Record that the log continues where ``fold`` ends. Raises: Unavailable, OutcomeUnknown."""
    fork = Fork(
        seq=fold.next_seq,
        last_term=fold.term,
        next_term=next_term,
        offsets={vcid: offsets.next for vcid, offsets in fold.offsets.items() if offsets.next},
        is_loss=is_loss,
        originals=originals or {},
        follows_other=follows_other,
        unrelated=unrelated,
    )
    await put_fork(log, fork)
    return fork


async def put_fork(log: Log, fork: Fork) -> None:
    """Store a fork of the log, or of one of its ancestors. Raises: Unavailable, OutcomeUnknown."""
    await log.objects.put(f"{PREFIX}{fork.next_term:020d}-{fork.seq}", encode_fork(fork))
