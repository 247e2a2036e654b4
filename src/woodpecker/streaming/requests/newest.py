"""The request with which a client reads a partition from its end backwards."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests.base import Request, Service, declare


@declare(Service.HANDLER, needs=Action.READ)
@dataclass(frozen=True, slots=True, kw_only=True)
class LocateLast(Request["LastRange"]):
    """Asks where about ``count`` messages begin, counted back from the end or from ``before``.

    Attributes:
        before_offset: the ``start_offset`` that came with ``before``, which saves a search.
    """

    pchannel: str
    vcid: int
    count: int
    before: Position | None = None
    before_offset: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LastRange:
    """A range to consume. Aborted messages and gaps may leave it with fewer than were asked for.

    Attributes:
        start: None if the range begins with the first message that is kept.
        end: never beyond an open Kafka transaction, so a consumer gets there without waiting.
        older_tick: no message before ``start`` has a higher tick.
    """

    end: Position
    start: Position | None = None
    start_offset: int = 0
    older_tick: int = 0
