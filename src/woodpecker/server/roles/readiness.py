"""Holds back the ready line of ``woodpecker up`` until it can serve, or fails with the cause."""

import logging
from typing import Any

from woodpecker.errors import Corrupt, InvalidRequest, Unavailable
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.server.process import Process
from woodpecker.streaming.coordinator.assigning import Assigner
from woodpecker.streaming.coordinator.service import Coordinator
from woodpecker.streaming.node.service import StreamingNode

POLL_MS = 10.0
WARN_EVERY_MS = 10_000.0

_log = logging.getLogger("woodpecker.streaming")


async def until_serving(
    process: Process[Any], coordinator: Coordinator, alone: StreamingNode | None
) -> None:
    """Wait until a single server has opened its logs, or a member has found the store usable.

    A member does not wait for the logs, because they may need members that start after it.

    Args:
        alone: the node of a single server, or None in a cluster.

    Raises: WoodpeckerError: waiting would not help.
    """
    runtime = process.runtime
    warned_ms = runtime.monotonic_ms()
    while reason := _waits_for(coordinator, alone):
        if process.error is not None:
            raise process.error
        if runtime.monotonic_ms() - warned_ms >= WARN_EVERY_MS:
            warned_ms = runtime.monotonic_ms()
            _log.warning("%s is not ready yet: %s", process.base.title, reason)
        await runtime.sleep_ms(POLL_MS)


def _waits_for(coordinator: Coordinator, alone: StreamingNode | None) -> str:
    """Return why the process is not ready yet, or "". Raises: WoodpeckerError: it never will be."""
    term = coordinator.leadership
    fault = coordinator.fault if term is None else term.pchannels.fault
    if isinstance(fault, StaleMetadata) and not alone:
        # A member keeps running, because the repair needs its journal [C452].
        return ""
    if isinstance(fault, InvalidRequest | Corrupt):
        raise fault
    if fault is not None:
        return str(fault) if alone else ""
    if term is None:
        if not coordinator.has_stood_by:
            return "no coordinator has been elected"
        return "the session of the previous server has not expired" if alone else ""
    if not term.pchannels.is_loaded:
        return "its logs are being created"
    return _unopened(term.assigner, alone) if alone else ""


def _unopened(assigner: Assigner, node: StreamingNode) -> str:
    """Return what a log still waits for, or "". One damaged log does not stop all the others."""
    records = assigner.records()
    failing = {name: assigner.reason(name) for name in records if assigner.keeps_failing(name)}
    # A log that opens but takes no write, as on a full disk, fails several times in one term.
    for name, owner in node.owners.items():
        if len(owner.write_faults) == owner.write_faults.maxlen:
            failing[name] = owner.write_faults[-1]
    if failing.keys() >= records.keys():
        first = min(records)
        raise Unavailable(f"log {records[first].log} cannot be opened: {failing[first]}")
    for name, record in records.items():
        if name not in failing and not assigner.is_served(name):
            return f"log {record.log} waits for {assigner.waits_for(name) or 'its assignment'}"
    return ""
