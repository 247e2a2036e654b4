"""What storing subscriptions needs of a leader."""

from collections.abc import Callable
from typing import Protocol

from woodpecker import Log, LogWriter
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.core.batch_meta import BatchMeta, Body
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.node.sequencer import Sequencer
from woodpecker.streaming.settings import StreamSettings

Decide = Callable[[CursorRecord | None], CursorRecord | Refusal]
"""Returns the next state of a subscription, given its present one."""


class SubscriptionLeader(Protocol):
    """The part of ``PchannelLeader`` that is needed to store subscriptions."""

    name: str
    log: Log
    writer: LogWriter
    sequencer: Sequencer
    runtime: Runtime
    settings: StreamSettings

    def write_record(self, body: Body) -> BatchMeta:
        """Apply a record to the fold and queue it for the log. Raises: Refused."""

    async def settled(self) -> None:
        """Wait until everything sequenced so far is acknowledged. Raises: Refused."""

    async def prove(self) -> None:
        """Confirm that the leader owned the log at some moment after the call. Raises: Refused."""
