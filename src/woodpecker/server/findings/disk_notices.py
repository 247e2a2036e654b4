"""Gives one finding for each disk that is full, nearly full, or too small for its limits. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from woodpecker.base.text import first_few
from woodpecker.log.rules.disk_space import PLANNED_SHARE, limits_fit
from woodpecker.server.console.answers import Need
from woodpecker.streaming.core.cluster.disks import capacity_of, disks_of
from woodpecker.streaming.frames import DiskStatus, PchannelStatus
from woodpecker.streaming.requests import PchannelInfo

SIZES = "woodpecker channel list --sizes"
MAKE_ROOM = "Lower a retention, delete a channel or enlarge the disk"


def disk_notices(
    served: Sequence[PchannelInfo], waiting: Mapping[str, str], problem: str, notice: str
) -> tuple[list[Need], set[str]]:
    """Return the findings, and the logs whose other symptoms they explain.

    Args:
        waiting: why each of the other logs is not served, by its name.
        problem, notice: the levels of findings.
    """
    disks = {disk.directory: disk for disk in disks_of(served)}
    # The logs in a bucket share the name "", and can be refused by full journals.
    by_directory: dict[str, list[PchannelStatus]] = {}
    for status in (one.status for one in served if one.status):
        by_directory.setdefault(status.disk.directory if status.disk else "", []).append(status)
    found, explained = list[Need](), set[str]()
    for directory, logs in sorted(by_directory.items()):
        refusing = [one for one in logs if one.reason]
        slowed = [one for one in logs if one.slowed_channels and one.slowed_by_disk]
        closed = [name for name, why in waiting.items() if _blames(why, directory)]
        texts = []
        if refusing:
            texts.append(_refusal_text(refusing, directory))
        elif slowed and not closed:
            whose = "their" if len(slowed) > 1 else "its"
            texts.append(
                f"{slowed_text(slowed)}, because {whose} disk is nearly full. {MAKE_ROOM}."
            )
        if closed:
            why = "." if refusing else f": no room in {directory}. {MAKE_ROOM}."
            texts.append(f"Channels on {first_few(closed)} are unavailable{why}")
        if texts:
            explained.update(
                closed, (one.pchannel for one in (logs if directory else refusing + slowed))
            )
        if directory and (limits := _limits_text(disks[directory])):
            texts.append(limits)
        if texts:
            level = problem if refusing or closed else notice
            found.append(Need(level=level, text=" ".join(texts), command=SIZES))
    return found, explained


def slowed_text(logs: Sequence[PchannelStatus]) -> str:
    """Begin a sentence about the producers that these logs slow, with the lowest of their rates."""
    names = list(dict.fromkeys(name for one in logs for name in one.slowed_channels))
    more = sum(one.slowed_count - len(one.slowed_channels) for one in logs)
    who = ", ".join(map(repr, names)) + f" and {more} more" * (more > 0)
    each = " for each channel" * (len(names) + more > 1)
    rate_mb_s = min(one.slowed_bytes_s for one in logs) / 1e6
    where = first_few([one.pchannel for one in logs])
    return f"Producers of {who} are slowed to {rate_mb_s:.2f} MB/s{each} on {where}"


def _blames(reason: str, directory: str) -> bool:
    pattern = rf"no room (for .* )?in {re.escape(directory)}[/:]"
    return bool(directory and re.search(pattern, reason))


def _refusal_text(logs: Sequence[PchannelStatus], directory: str) -> str:
    reason = logs[0].reason
    # A segment's own error names a file, and none of the remedies for channels.
    if _blames(reason, directory):
        reason = f"no room in {directory}. {MAKE_ROOM}"
    where, who = first_few([one.pchannel for one in logs]), "they" if len(logs) > 1 else "it"
    return f"No message has been written to {where} since {who} refused a write: {reason}."


def _limits_text(disk: DiskStatus) -> str:
    if limits_fit(disk.limit_bytes, capacity_bytes := capacity_of(disk)):
        return ""
    return (
        f"The channels' size limits add up to {disk.limit_bytes / 1e9:.2f} GB, but "
        f"{disk.directory} has only {capacity_bytes / 1e9:.2f} GB, so writes may stop. Lower "
        f"the limits to {PLANNED_SHARE:.0%} of that, or enlarge the disk. A limit counts for "
        "each partition."
    )
