"""Holds back the ready line of ``woodpecker up`` until it can serve, or fails with the cause."""

from __future__ import annotations

import logging
from typing import Any

from woodpecker.errors import Corrupt, InvalidRequest, Unavailable
from woodpecker.server.process import Process
from woodpecker.streaming.coordinator.assigning import Assigner
from woodpecker.streaming.coordinator.service import Coordinator

POLL_MS = 10.0
WARN_EVERY_MS = 10_000.0

_log = logging.getLogger("woodpecker.streaming")


async def until_serving(process: Process[Any], coordinator: Coordinator, *, is_alone: bool) -> None:
    """Wait until a single server has opened its logs, or a member has found the store usable.

    A member does not wait for the logs, because they may need members that start after it.

    Raises: WoodpeckerError: waiting would not help.
    """
    runtime = process.runtime
    warned_ms = runtime.monotonic_ms()
    while reason := waits_for(coordinator, is_alone=is_alone):
        if process.error is not None:
            raise process.error
        if runtime.monotonic_ms() - warned_ms >= WARN_EVERY_MS:
            warned_ms = runtime.monotonic_ms()
            _log.warning("%s is not ready yet: %s", process.base.title, reason)
        await runtime.sleep_ms(POLL_MS)


def waits_for(coordinator: Coordinator, *, is_alone: bool) -> str:
    """Return why the process is not ready yet, or "". Raises: WoodpeckerError: it never will be."""
    term = coordinator.leadership
    fault = coordinator.fault if term is None else term.pchannels.fault
    if isinstance(fault, InvalidRequest | Corrupt):
        raise fault
    if fault is not None:
        return str(fault) if is_alone else ""
    if term is None:
        if not coordinator.has_stood_by:
            return "no coordinator has been elected"
        return "the session of the previous server has not expired" if is_alone else ""
    if not term.pchannels.is_loaded:
        return "its logs are being created"
    return _unopened(term.assigner) if is_alone else ""


def _unopened(assigner: Assigner) -> str:
    """Return what a log still waits for, or "". One damaged log does not stop all the others."""
    records = assigner.records()
    failing = [name for name in records if assigner.keeps_failing(name)]
    if len(failing) == len(records):
        first = failing[0]
        raise Unavailable(f"log {records[first].log} cannot be opened: {assigner.reason(first)}")
    for name, record in records.items():
        if name not in failing and not assigner.is_served(name):
            return f"log {record.log} waits for {assigner.waits_for(name) or 'its assignment'}"
    return ""
