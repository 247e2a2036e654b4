"""The interface through which consumers use the leader of their pchannel."""

from collections.abc import Iterable
from typing import Protocol

from woodpecker import Log
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import OutOfRange
from woodpecker.streaming.auth.read_rates import Rates
from woodpecker.streaming.core.backup.history import History
from woodpecker.streaming.core.batch_meta import BatchMeta, Body
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.read.ages import Ages
from woodpecker.streaming.node.read.isolation import Isolation
from woodpecker.streaming.node.read.known_starts import KnownStarts
from woodpecker.streaming.node.read.letter_holds import DeadLetterHolds
from woodpecker.streaming.node.read.lineage import Lineage
from woodpecker.streaming.node.read.outlines import Outlines
from woodpecker.streaming.node.read.runs import Runs
from woodpecker.streaming.node.read.slices import Slices
from woodpecker.streaming.node.read.tail import Tail
from woodpecker.streaming.node.read.tail_listeners import TailListeners
from woodpecker.streaming.node.sequencer import Answer, Sequencer
from woodpecker.streaming.node.subscriptions.registry import Subscriptions
from woodpecker.streaming.node.upkeep.metrics import Counts
from woodpecker.streaming.node.upkeep.offset_index import OffsetIndex
from woodpecker.streaming.settings import StreamSettings


class Serving(Protocol):
    """The part of ``PchannelLeader`` that consumers depend on."""

    name: str  # the name of the pchannel
    term: int
    log: Log
    lineage: Lineage
    history: History
    sequencer: Sequencer
    tail: Tail
    listeners: TailListeners
    runs: Runs
    slices: Slices
    index: OffsetIndex
    isolation: Isolation
    starts: KnownStarts
    ages: Ages
    outlines: Outlines
    subscriptions: Subscriptions
    letter_holds: DeadLetterHolds
    runtime: Runtime
    settings: StreamSettings
    counts: Counts
    earliest: int  # the log's first seq, as far as the leader knows; channels may begin earlier

    @property
    def proof_age_ms(self) -> int:
        """The time since this leader was last known to own the log."""

    @property
    def position(self) -> Position:
        """The position below which everything is acknowledged."""

    @property
    def refusal(self) -> Refusal | None:
        """The reason why the leader admits nothing, or None while it is serving."""

    def check_serving(self) -> None:
        """Raise Refused if the leader admits nothing any more."""

    async def settled(self) -> None:
        """Wait until everything sequenced so far is acknowledged. Raises: Refused."""

    def write_record(self, body: Body, *, vcid: int = 0, answer: Answer | None = None) -> BatchMeta:
        """Apply a record to the fold and queue it for the log. Raises: Refused."""

    def write_records(self, bodies: Iterable[Body], *, answer: Answer | None = None) -> None:
        """Do the same for records that a full queue must not separate. Raises: Refused."""

    async def prove(self) -> None:
        """Confirm that the leader owned the log at some moment after the call. Raises: Refused."""

    def trimmed(self, seq: int, error: OutOfRange) -> Refusal:
        """Record the log's new start and return the refusal for a reader whose seq was trimmed."""

    def read_rates(self, vcid: int) -> Rates:
        """Return the quotas on reading that apply to a channel now."""

    def count_reading(self, by: int) -> None:
        """Add ``by`` to the number of consumers that are reading from the log."""
