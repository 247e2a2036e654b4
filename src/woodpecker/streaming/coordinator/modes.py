"""Decides whether the cluster can serve a new channel in the mode that it asks for."""

from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.core.channels.modes import CHOICES, MODES
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests.modes import CheckMode, ModeChecked

# Creating many channels should not read the journals' records for each of them.
TRUSTED_MS = 2_000.0


class Modes:
    """Checks the store. Use it on one event loop."""

    def __init__(self, context: CoordinatorContext) -> None:
        self._context = context
        self._trusted_until_ms: dict[str, float] = {}

    async def problem(self, mode: str) -> str:
        """Say why a mode cannot be served, or return "". Raises: Unavailable."""
        now_ms = self._context.runtime.monotonic_ms()
        if now_ms < self._trusted_until_ms.get(mode, now_ms):
            return ""
        if mode and mode not in MODES:
            return f"there is no mode {mode[:100]!r}: give {CHOICES}"
        if mode and (problem := await self._context.mode_problem(mode)):
            return problem
        self._trusted_until_ms[mode] = now_ms + TRUSTED_MS
        return ""

    async def require(self, mode: str) -> None:
        """Check a channel's mode, if it has one. Raises: Refused (INVALID), Unavailable."""
        if mode and (problem := await self.problem(mode)):
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=problem))

    async def check(self, request: CheckMode) -> ModeChecked:
        """Answer a client that has not created anything yet. Raises: Unavailable."""
        return ModeChecked(problem=await self.problem(request.mode))
