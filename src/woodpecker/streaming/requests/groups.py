"""The requests that members send each other for Kafka's groups."""

from __future__ import annotations

from collections.abc import Sequence

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.requests import Request


@dataclass(frozen=True, slots=True, kw_only=True)
class ShareGroupSettings:
    """The settings that a group was given, and the vcid of partition 0 of each of its topics."""

    settings: tuple[tuple[str, str], ...] = ()
    vcids: Sequence[int] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigureShareGroup(Request[ShareGroupSettings]):
    """Changes a group's settings, or only reads them. Clients send that to any broker.

    Attributes:
        without: The settings that return to their defaults.
    """

    pchannel: str
    group: str
    settings: tuple[tuple[str, str], ...] = ()
    without: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionEnds:
    """Channels of one log in the order of their vcids, as columns of equal length.

    Attributes:
        starts: the offset below which each channel is known to keep nothing.
        ends: the offset of each channel's next message.
        more: whether further channels follow.
    """

    vcids: Sequence[int] = ()
    topics: Sequence[str] = ()
    starts: Sequence[int] = ()
    ends: Sequence[int] = ()
    more: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ListEnds(Request[PartitionEnds]):
    """Lists the channels with a vcid above ``after``.

    The leader answers from memory without proving that it still leads, so the request is free.
    """

    pchannel: str
    after: int = 0
