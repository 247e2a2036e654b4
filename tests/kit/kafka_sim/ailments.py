"""Lasting faults that leave members running: of their way to the store, or of one link."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from tests.kit.sim.world import Machine
from tests.kit.stream_sim.town import Town

from woodpecker.testing.sim.line import Harm, Line, Request
from woodpecker.testing.sim.weather import Fault

FLAP_S = 20.0
KEEPALIVE_MS = 15_000  # gRPC needs this long to give up a silent connection


def _jitter(line: Line, _: Request) -> float:
    """Most requests take about 70 ms, and one in a hundred takes up to six seconds."""
    return line.rng.uniform(0, 6_000) if line.rng.random() < 0.01 else line.rng.uniform(30, 110)


OF_STORE: dict[str, Harm] = {
    "refuses": lambda *_: Fault.REFUSING,
    "refuses writes": lambda _, request: Fault.REFUSING if request.is_write else 0,
    "hangs": lambda *_: Fault.SILENT,
    "loses objects": lambda _, request: Fault.SILENT if request.what.startswith("create") else 0,
    "is slow": lambda *_: 4_000,
    "flaps": lambda line, _: Fault.SILENT if line.server.loop.time() // FLAP_S % 2 else 0,
}
# These must never cost a member its logs.
MILD: dict[str, Harm] = {
    "is well": lambda *_: 0,
    "jitters": _jitter,
    "throttles": lambda line, _: Fault.ERROR_BEFORE if line.rng.random() < 0.3 else 0,
}
# Given a victim and the two other members, each returns who cannot open connections to whom.
OF_LINKS: dict[str, Callable[[str, str, str], Sequence[tuple[str, str]]]] = {
    "one way": lambda victim, other, _: [(victim, other)],
    "other way": lambda victim, other, _: [(other, victim)],
    "both ways": lambda victim, other, _: [(victim, other), (other, victim)],
    "isolated": lambda victim, *others: [
        way for other in others for way in ((victim, other), (other, victim))
    ],
}


@contextmanager
def ailing(town: Town, ailment: str, members: Sequence[Machine], victims: int) -> Iterator[None]:
    """Give the first ``victims`` of the members an ailment for the duration of the block."""
    town.say("world", f"ailment of {members[:victims]}: {ailment}")
    town.coverage[f"ailment: {ailment}"] += 1
    ways = OF_LINKS[ailment](*(one.name for one in members)) if ailment in OF_LINKS else ()
    lines = [line for one in members[:victims] for line in one.lines]
    town.streams.dead_after_ms = KEEPALIVE_MS
    for way in ways:
        town.streams.block(*way)
    for line in lines:
        line.harm = (OF_STORE | MILD).get(ailment)
    yield
    town.say("world", "the ailment is repaired")
    for way in ways:
        town.streams.release(*way)
    for line in lines:
        line.harm = None
