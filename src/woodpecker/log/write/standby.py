"""Waits until a log's writer has closed or died, by the rules of ``log/rules/standby.py``."""

from collections.abc import Awaitable, Callable
from functools import partial

from woodpecker.errors import (
    Closed,
    Conflict,
    Fenced,
    LogEnded,
    NotWritten,
    OutcomeUnknown,
    Unavailable,
)
from woodpecker.log.environment import Environment
from woodpecker.log.read.retry_budget import PATIENCE_MS, RetryBudget
from woodpecker.log.rules import standby
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.standby import Step, Watch


async def open_when_free[T](
    env: Environment, name: str, log_id: str, take_over: Callable[[int], Awaitable[T]]
) -> T:
    """Wait without a time limit, and return the result of ``take_over``.

    Args:
        take_over: opens a writer if the log still has the given epoch, and raises Fenced if not.
    Raises: NotFound, LogEnded, Conflict, Closed, and what ``take_over`` keeps raising for a minute.
    """
    retries = RetryBudget(env.runtime, f"the takeover of log {name!r}", PATIENCE_MS)
    while True:
        epoch = await _wait(env, name, log_id)
        try:
            return await take_over(epoch)
        except Fenced:
            retries.success()
        except LogEnded:
            raise
        except (Unavailable, OutcomeUnknown, NotWritten) as error:
            await retries.back_off(error)


async def _wait(env: Environment, name: str, log_id: str) -> int:
    """Return the epoch of a writer that has closed or fallen silent."""
    runtime, records = env.runtime, env.standby_calls.records
    retries = RetryBudget(runtime, f"the standby of log {name!r}", None)
    watch: Watch | None = None
    while True:
        if env.is_closed:
            raise Closed(f"the client was closed while it was on standby for log {name!r}")
        began_ms = runtime.monotonic_ms()
        try:
            epoch = _epoch_of(await env.catalog.read(name, log_id=log_id))
            seen = await records.load(log_id)
            watch, step = standby.look(watch, epoch, seen[0])
            if step is Step.TAKE_OVER:
                return epoch
            if step is not Step.WAIT:
                seen = await records.change(log_id, partial(standby.ask, epoch=epoch), seen)
            if step is Step.CALL:
                await records.call()
                assert seen[0] is not None
                watch, began_ms = standby.called(seen[0], epoch), runtime.monotonic_ms()
            retries.success()
        except LogEnded:
            raise
        except (Unavailable, OutcomeUnknown, NotWritten) as error:
            await retries.back_off(error)
        await runtime.sleep_ms(max(0.0, began_ms + standby.LOOK_MS - runtime.monotonic_ms()))


def _epoch_of(manifest: Manifest) -> int:
    """Return the log's epoch. Raises: LogEnded, Conflict: no standby can ever open it."""
    if manifest.ended:
        raise LogEnded(
            f"log {manifest.name!r} was ended at seq {manifest.next_seq}: it accepts no more entries"
        )
    if manifest.claim is not None:
        raise Conflict(
            f"log {manifest.name!r} was opened with a claim, so another election chooses its "
            "writers: pass claim= instead of standby=True"
        )
    return manifest.epoch
