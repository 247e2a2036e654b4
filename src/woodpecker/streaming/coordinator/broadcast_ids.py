"""The list of unfinished broadcasts in the counters [C25]. Use it on one event loop."""

from collections.abc import Callable
from functools import partial

from woodpecker.base.runtime.shared import SharedCall
from woodpecker.streaming.codec.records import COUNTERS
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.core.channels import broadcasts
from woodpecker.streaming.core.records import Counters
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.store import Seen

# Channels also take numbers from the counters, so an older version is read again before a write.
RECENT_MS = 500.0


class BroadcastIds:
    """Takes and releases ids. All callers that arrive during one write share the next.

    Its methods raise WoodpeckerError, or Refused (LATER) once there is a newer coordinator.

    Attributes:
        counters: as this coordinator has last written them.
    """

    def __init__(self, context: CoordinatorContext) -> None:
        self.counters = Counters()
        self._context = context
        self._seen: Seen[Counters] | None = None
        self._seen_ms = 0.0
        self._takers: list[Callable[[int], None]] = []
        self._ended: list[int] = []
        self._shared_write = SharedCall(self._write, gathers=True)

    async def fence(self) -> None:
        """Keep older coordinators from taking ids [C26]."""
        epoch = self._context.epoch
        await self._change(lambda before: broadcasts.fenced(before or Counters(), epoch))

    async def take(self, taker: Callable[[int], None]) -> None:
        """List a new id and pass it to ``taker``, before any higher id is passed to anybody."""
        self._takers.append(taker)
        await self._shared_write()

    async def release(self, number: int) -> None:
        """Remove the id of a finished broadcast from the list."""
        self._ended.append(number)
        await self._shared_write()

    async def _write(self) -> None:
        takers, self._takers = self._takers, []
        ended, self._ended = self._ended, []
        await self._change(partial(_changed, self._context.epoch, len(takers), ended))
        # After a lost reply, ids may have been listed twice. The earlier ones then stay unused.
        first = self.counters.next_broadcast - len(takers)
        for number, taker in enumerate(takers, first):
            taker(number)

    async def _change(self, decide: Callable[[Counters | None], Counters]) -> None:
        now_ms = self._context.runtime.monotonic_ms
        seen, self._seen = self._seen if now_ms() - self._seen_ms < RECENT_MS else None, None
        try:
            stored = await self._context.records.change(COUNTERS, decide, seen=seen)
        except broadcasts.Deposed:
            text = "a newer coordinator takes the ids of broadcasts"
            self._context.on_deposed(text)
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text)) from None
        self.counters = stored.record
        self._seen, self._seen_ms = Seen(record=stored.record, version=stored.version), now_ms()


def _changed(epoch: int, count: int, ended: list[int], before: Counters | None) -> Counters:
    counters = before or Counters()
    for number in ended:
        counters = broadcasts.ended(counters, number)
    for _ in range(count):
        counters = broadcasts.listed(counters, epoch)
    return counters
