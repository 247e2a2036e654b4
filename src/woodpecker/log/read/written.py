"""Reads a range of a log that is known to be written, even if the visible tail has yet to reach it."""

from collections.abc import AsyncGenerator

from woodpecker.log.handle import Log
from woodpecker.log.read.batch import Batch
from woodpecker.log.read.reader_walk import Walk
from woodpecker.log.read.retry_budget import Patience
from woodpecker.log.rules.reading import MAX_PAUSE_MS, parse_end, parse_start

OF_A_COMMAND = Patience(limit_ms=120_000, outwaits_outages=True)


def written_batches(
    log: Log, begin: int, end: int, patience: Patience = OF_A_COMMAND
) -> AsyncGenerator[Batch]:
    """Return the batches of the range. Close the result after use.

    Raises: Unavailable: the patience has run out. Otherwise as ``BatchReader``.
    """
    walk = Walk(
        log._env,  # noqa: SLF001  this is one more way to read the log
        log.name,
        log.log_id,
        parse_start(begin),
        parse_end(end),
        follow=True,
        max_pause_ms=MAX_PAUSE_MS,
        patience=patience,
    )
    return walk.batches()
