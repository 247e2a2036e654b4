"""The request with which a member reaches the coordinator of one of Kafka's share groups."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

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
