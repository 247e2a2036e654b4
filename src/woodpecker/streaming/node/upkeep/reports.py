"""Stores among a log's objects what it still needs of the other logs of its family [C214]."""

import logging

from woodpecker import Log
from woodpecker.errors import Corrupt, InvalidRequest, NotFound
from woodpecker.streaming.codec.needs import decode_needs, encode_needs
from woodpecker.streaming.core.splits.needs import Needs
from woodpecker.streaming.node.upkeep.offset_index import delete_unless_held

PREFIX = "needs/"

_log = logging.getLogger("woodpecker.streaming")


async def load_report(log: Log) -> Needs | None:
    """Return a log's newest report, or None if it cannot be read. Raises: Unavailable."""
    for name in (await _names(log))[-1:]:
        try:
            return decode_needs(await log.objects.get(name), where=f"log {log.name!r} {name}")
        except NotFound:
            # A newer report has just replaced it.
            break
        except (Corrupt, InvalidRequest) as error:
            _log.warning("shared space is kept until this report is written again: %s", error)
    return None


async def save_report(log: Log, needs: Needs, token: str) -> None:
    """Write a report, and delete those that it replaces. Raises: Unavailable, OutcomeUnknown."""
    name, later = f"{PREFIX}{needs.seq:020d}-{token}", f"{PREFIX}{needs.seq + 1:020d}"
    await log.objects.put(name, encode_needs(needs))
    await delete_unless_held(log, [old for old in await _names(log) if old < later and old != name])


async def drop_reports(log: Log) -> None:
    """Delete the reports of a restored log, which may be newer than its entries [C217]."""
    await log.objects.delete(*await _names(log))


async def _names(log: Log) -> list[str]:
    return [obj.name for obj in await log.objects.list(PREFIX)]
