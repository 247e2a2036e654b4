"""What the two places that can store subscriptions have in common."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from woodpecker import Log, LogWriter
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.core.batch_meta import BatchMeta, Body
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.subscriptions.records import Key
from woodpecker.streaming.node.sequencer import Sequencer
from woodpecker.streaming.settings import StreamSettings

Decide = Callable[[CursorRecord | None], CursorRecord | Refusal]
"""Returns the next state of a subscription, given its present one. It may be called repeatedly."""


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

    async def follow_level(self) -> None:
        """Record a raised feature level in the log. Raises: WoodpeckerError."""

    async def settled(self) -> None:
        """Wait until everything sequenced so far is acknowledged. Raises: Refused."""

    async def prove(self) -> None:
        """Confirm that the leader owned the log at some moment after the call. Raises: Refused."""


class SubscriptionStore(Protocol):
    """Stores the subscriptions of one log. Every method may raise Refused or WoodpeckerError.

    Except for ``has``, the results are durable and miss no confirmed change [C110].
    """

    async def has(self, key: Key) -> bool:
        """Return whether a subscription exists, as far as this leader knows."""

    async def find(self, key: Key) -> CursorRecord | None:
        """Return a subscription, or None if it does not exist."""

    async def all(self, vcid: int) -> dict[Key, CursorRecord]:
        """Return the subscriptions of one channel, or of all channels if ``vcid`` is 0."""

    async def change(self, key: Key, decide: Decide) -> CursorRecord | Refusal:
        """Return what ``decide`` makes of a subscription, and store it unless it is a refusal."""

    async def delete(self, key: Key) -> None:
        """Delete a subscription if it exists."""
