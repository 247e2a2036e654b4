"""The fleets, and what a program that plays one has to do."""

import re
import struct
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, fields, replace
from math import inf
from pathlib import Path
from typing import Any

from woodpecker.bench.lasting.plan import check_checkouts
from woodpecker.errors import InvalidRequest

BUSY, EMPTY, LIGHT = "busy", "empty", "light"  # the topics
EMPTY_PARTITIONS, IDLE_GROUP_SIZE = 12, 4
# A value begins with its producer, its sequence and the Unix time in ms at which it was due.
# The rest is the part of a text that begins at (producer + sequence) % TEXT_STARTS.
STAMP, TEXT_STARTS = struct.Struct(">IIq"), 4096
MOST_BYTES, MOST_SERVERS, QUORUM_SERVERS = 900_000, 9, 3
OWN_CLIENTS = (sys.executable, "-m", "woodpecker.bench.fleet.clients")
NATIVE_CLIENTS = (sys.executable, "-m", "woodpecker.bench.fleet.native")


@dataclass(frozen=True, slots=True, kw_only=True)
class Fleet:
    """Producers that send to one topic at random moments, and groups that follow it.

    Attributes:
        rate: the messages a second of all producers together.
        members: of each group.
        idle: further consumers, in groups of four, of a topic without messages.
        warm_up_s: how long before the producers the consumers start. Times count from its end.
        every_s: the length of an interval.
        life_s: after about this time, a new producer replaces each one, as in a deployment.
        one_shot: each producer sends one message and leaves, and ``producers`` run at a time.
        tls: whether clients use TLS and log in.
        kill_at_s: when the last server is killed and started again.
        excess_rate: what further producers offer for a while, before they leave without waiting.
    """

    producers: int = 20
    rate: float = 10_000
    size_bytes: int = 1000
    partitions: int = 100
    groups: int = 3
    members: int = 4
    idle: int = 0
    seconds: float = 120
    warm_up_s: float = 8
    every_s: float = 20
    life_s: float = 0
    one_shot: bool = False
    tls: bool = False
    servers: int = 1
    kill_at_s: float = 0
    excess_rate: float = 0
    excess_producers: int = 400
    excess_at_s: float = 30
    excess_for_s: float = 300

    @property
    def trouble_ends_s(self) -> float:
        """When the kill and the excess are over, or 0 if there is neither."""
        return max(self.kill_at_s, self.excess_at_s + self.excess_for_s if self.excess_rate else 0)

    @property
    def has_failover(self) -> bool:
        """Whether other servers take over from the one that is killed."""
        return bool(self.kill_at_s) and self.servers > 1

    def changed(self, settings: Iterable[str]) -> Fleet:
        """Return the fleet with each ``NAME=VALUE`` applied. Raises: InvalidRequest."""
        changes: dict[str, Any] = {}
        for setting in settings:
            name, _, text = setting.partition("=")
            if name not in SETTINGS:
                raise InvalidRequest(f"a fleet has no {name!r}: choose from {', '.join(SETTINGS)}")
            changes[SETTINGS[name]] = _parsed(Fleet, SETTINGS[name], text)
        return replace(self, **changes)

    def __post_init__(self) -> None:
        for name, attribute in SETTINGS.items():
            least, most = _BOUNDS.get(name, (0, inf))
            if not least <= (value := getattr(self, attribute)) <= most or value == inf:
                bounds = f"of at least {least}" if most == inf else f"from {least} to {most}"
                raise InvalidRequest(f"{name}={value}: give a finite number {bounds}")
        if self.trouble_ends_s >= self.seconds:
            raise InvalidRequest(
                f"the kill or the excess lasts until second {self.trouble_ends_s:g}: give more "
                "--seconds, or change kill-at, excess-at or excess-for"
            )
        if self.one_shot and self.life_s:
            raise InvalidRequest("a producer of one message has no life: leave out one of them")


# The attributes by the names that users give.
SETTINGS = {re.sub("_(s|bytes)$", "", f.name).replace("_", "-"): f.name for f in fields(Fleet)}
_NAMES = {attribute: name for name, attribute in SETTINGS.items()}
_BOUNDS: dict[str, tuple[float, float]] = {
    **dict.fromkeys(("producers", "rate", "partitions", "groups", "members"), (1, inf)),
    "excess-producers": (1, inf),
    "seconds": (1, inf),
    "every": (0.1, inf),
    "size": (STAMP.size, MOST_BYTES),
    "servers": (1, MOST_SERVERS),
}

_SMALL = Fleet(producers=400, size_bytes=300)
_KILLED = Fleet(rate=1000, kill_at_s=60, every_s=5, seconds=150)
FLEETS = {
    "ordinary": Fleet(),
    "crowd": Fleet(rate=2000, idle=4000),
    "overload": replace(_SMALL, rate=40_000, partitions=200),
    "deployment": replace(_SMALL, rate=5000, partitions=500, groups=1, seconds=200, life_s=140),
    "restart": replace(_KILLED, idle=2000, tls=True),
    "failover": replace(_KILLED, idle=2500, servers=2),
    # One process carries about 25,000 of these messages a second.
    "excess": replace(
        _SMALL, producers=100, rate=2500, partitions=200, excess_rate=72_500, every_s=5, seconds=390
    ),
    "one-shot": replace(
        _SMALL, one_shot=True, rate=400, partitions=12, groups=1, every_s=30, seconds=1800
    ),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetPlan:
    """What to measure.

    Attributes:
        program: the command that plays the clients.
        guest: a command that plays a few of them instead, because its clients are costly.
        checkouts: the source trees whose servers are measured in turn. None is this one.
        has_upgrade: in place of the kill, this version replaces the servers one at a time.
        up_flags: further arguments of ``woodpecker up``.
        wrapper: a command through which each server runs, for example to limit its CPU time.
    """

    fleet: Fleet
    program: Sequence[str] = OWN_CLIENTS
    guest: Sequence[str] = ()
    is_quorum: bool = False
    has_peer: bool = False
    has_check: bool = True
    checkouts: Sequence[Path | None] = (None,)
    has_upgrade: bool = False
    up_flags: Sequence[str] = ()
    wrapper: Sequence[str] = ()

    @property
    def is_native(self) -> bool:
        """Whether the fleet and the light client use the native protocol."""
        return tuple(self.program) == NATIVE_CLIENTS

    def __post_init__(self) -> None:
        check_checkouts([one for one in self.checkouts if one])
        if self.has_upgrade and (self.has_peer or not self.fleet.kill_at_s):
            raise InvalidRequest("an upgrade begins at kill-at: give that, and leave out --peer")
        if self.has_peer and self.is_native:
            raise InvalidRequest("Kafka serves no native clients: leave out --peer or --client")
        if self.is_quorum and 1 < self.fleet.servers < QUORUM_SERVERS:
            raise InvalidRequest(f"mode quorum needs {QUORUM_SERVERS} servers or more")


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """How clients reach the servers. ``ca`` is a PEM file, and ``login`` is ``USER:PASSWORD``."""

    brokers: str
    ca: str = ""
    login: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Job(Site):
    """The clients of one program, which gets each field as an argument ``--name=value``.

    The program starts its consumers at once, the idle ones 4 ms apart, and obeys lines of input:

    - ``start`` starts the producers, which are idempotent, linger for 5 ms and do not compress.
    - ``report`` prints a ``Progress`` as a line of JSON.
    - ``stop`` stops the producers, waits up to ``flush_s`` for their messages, and reports. Then
      it prints a line for each producer, and ends the program. The line has the producer's number,
      a space, and for each sequence a 1 if that message was acknowledged, or else a 0.

    Attributes:
        text: the file from which the values are cut.
        first: the number of the first producer. It is also part of the idle groups' names.
        buffer: the most messages that wait in a producer, or 0 for the client's default.
        groups: the names of the following groups, joined by commas.
        stride: one of this many received messages is timed.
    """

    text: str
    size_bytes: int
    first: int = 0
    producers: int = 0
    rate: float = 0
    life_s: float = 0
    one_shot: bool = False
    buffer: int = 0
    flush_s: float = 0
    groups: str = ""
    members: int = 0
    idle: int = 0
    stride: int = 1

    @classmethod
    def of(cls, arguments: Iterable[str]) -> Job:
        """Return the job that a program's arguments describe."""
        given = (one.removeprefix("--").split("=", 1) for one in arguments)
        return cls(**{name: _parsed(cls, name, text) for name, text in given})


@dataclass(kw_only=True)
class Progress:
    """What a program's clients have done since they began.

    Attributes:
        read: the messages that each group has received.
        latencies_ms: from the due time to the receipt. Each is reported once.
        joined: the consumers that are now members of their groups.
        lost: how often a consumer has lost its membership.
        error: why the last message failed.
    """

    acked: int = 0
    failed: int = 0
    read: list[int] = field(default_factory=list)
    latencies_ms: list[float] = field(default_factory=list)
    joined: int = 0
    lost: int = 0
    error: str = ""


def body_of(text: bytes, producer: int, sequence: int, size_bytes: int) -> bytes:
    """Return what follows the stamp in a message's value."""
    start = (producer + sequence) % TEXT_STARTS
    return text[start : start + size_bytes - STAMP.size]


_PARSERS: dict[object, tuple[Callable[[str], object], str]] = {
    str: (str, "text"),
    int: (int, "a whole number"),
    float: (float, "a number"),
    bool: (lambda text: bool(("false", "true").index(text.lower())), "true or false"),
}


def _parsed(owner: type[Fleet | Job], name: str, text: str) -> Any:  # noqa: ANN401  the field's type
    parse, wanted = _PARSERS[next(field.type for field in fields(owner) if field.name == name)]
    try:
        return parse(text)
    except ValueError:
        raise InvalidRequest(
            f"{text!r} is no value for {_NAMES.get(name, name)}: give {wanted}"
        ) from None
