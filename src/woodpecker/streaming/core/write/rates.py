"""Back-pressure on producers, by additive increase and multiplicative decrease (AIMD).

A load above its soft limit lowers the rate that producers may send, and one above its hard limit
rejects their batches. A mode ends only well below its limit, so that it does not flap.

Back-pressure cannot deadlock. Control records and the ends of transactions have their own share of
the queue, and reads, checkpoints and trims never wait for producers.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass

DOWN = 0.8  # the multiplicative decrease
UP_BYTES_S = 4 << 20  # the additive increase
LEAST_BYTES_S = 1 << 20
LEAVE = 0.8  # hysteresis: a mode ends below this share of its limit
FELT = 0.5  # the limit is lifted once producers use less than this share of it


class Mode(StrEnum):
    """How strongly producers are held back."""

    NORMAL = "normal"
    SLOWDOWN = "slowdown"
    REJECT = "reject"


@dataclass(frozen=True, slots=True, kw_only=True)
class RateLoad:
    """One source of pressure: slow down from ``soft``, refuse from ``hard``."""

    name: str
    value: float
    soft: float
    hard: float


@dataclass(frozen=True, slots=True, kw_only=True)
class RateState:
    """The limit that is sent to producers. ``cause`` names the load that has set it."""

    mode: Mode = Mode.NORMAL
    bytes_s: int = 0  # with SLOWDOWN
    cause: str = ""

    @property
    def frame_value(self) -> int:
        """The limit as ``frames.Rate`` has it: 0 for none, and -1 for REJECT."""
        return {Mode.NORMAL: 0, Mode.SLOWDOWN: self.bytes_s, Mode.REJECT: -1}[self.mode]


def step(state: RateState, loads: Sequence[RateLoad], *, measured_bytes_s: int) -> RateState:
    """Return the next state. Call this once a second.

    Args:
        measured_bytes_s: the bytes that were written in the last second.
    """
    hard = _worst_load(loads, lambda load: load.hard, is_in=state.mode is Mode.REJECT)
    if hard is not None:
        return RateState(mode=Mode.REJECT, cause=hard.name)
    soft = _worst_load(loads, lambda load: load.soft, is_in=state.mode is not Mode.NORMAL)
    if soft is None:
        return _faster(state, measured_bytes_s)
    if soft.value < soft.soft and state.mode is Mode.SLOWDOWN:
        return replace(state, cause=soft.name)  # between the bounds: neither up nor down
    known = state.bytes_s if state.mode is Mode.SLOWDOWN else measured_bytes_s
    slower = max(LEAST_BYTES_S, round(min(known, max(measured_bytes_s, LEAST_BYTES_S)) * DOWN))
    return RateState(mode=Mode.SLOWDOWN, bytes_s=slower, cause=soft.name)


def _worst_load(
    loads: Sequence[RateLoad], bound: Callable[[RateLoad], float], *, is_in: bool
) -> RateLoad | None:
    """Return the load that is furthest above its limit, which is lower while ``is_in`` its mode."""
    factor = LEAVE if is_in else 1.0
    over = [load for load in loads if load.value >= bound(load) * factor]
    return max(over, key=lambda load: load.value / bound(load), default=None)


def _faster(state: RateState, measured_bytes_s: int) -> RateState:
    """Raise the rate by one step, or lift the limit if producers stay far below it."""
    if state.mode is Mode.NORMAL:
        return state
    if state.mode is Mode.REJECT:
        return RateState(mode=Mode.SLOWDOWN, bytes_s=UP_BYTES_S, cause=state.cause)
    if measured_bytes_s < state.bytes_s * FELT:
        return RateState()
    return replace(state, bytes_s=state.bytes_s + UP_BYTES_S)
