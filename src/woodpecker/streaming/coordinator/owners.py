"""The coordinator's requests to the leaders of pchannels."""

from collections.abc import Callable

from woodpecker.base.runtime.retry import Backoff
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.core.records import Assignment, PchannelRecord, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.slots import Holders
from woodpecker.streaming.requests import Request

PATIENCE_MS = 8_000  # below the 10 s after which whoever asks the coordinator would not hear why
LEAST_CALL_MS = 1_000
NOBODY = (
    "no streaming node serves it: start one with `woodpecker node serve`, or run `woodpecker cluster status` to see "
    "what it is waiting for"
)
ASK_AGAIN = (ErrorCode.MOVED, ErrorCode.LATER, ErrorCode.UNKNOWN, ErrorCode.UNAVAILABLE)


class Owners:
    """Sends a request to the current leader of a pchannel, and retries across changes of leader.

    Any number of tasks may use it at once.

    Args:
        record: returns the newest known record of a pchannel.
        holders: returns the known splits.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        record: Callable[[str], PchannelRecord | None],
        holders: Callable[[], Holders],
    ) -> None:
        self._runtime = context.runtime
        self._dialer = context.dialer
        self._record = record
        self._holders = holders

    def holder(self, channel: VchannelRecord) -> str:
        """Return a channel's log, for requests that the parent of a split does not forward."""
        return self._holders().of(channel.pchannel, channel.vcid)

    async def call[Reply](
        self,
        pchannel: str,
        make: Callable[[int], Request[Reply]],
        *,
        patience_ms: float = PATIENCE_MS,
    ) -> Reply:
        """The owner's reply to what ``make`` gives for its term; it must be safe to ask twice.

        Raises: Refused: by the owner, with a class that asking again does not change; UNKNOWN: no owner has
        answered within ``patience_ms``, and what was asked may have been done.
        Cancellation: it may have been done.
        """
        backoff = Backoff(self._runtime, limit_ms=500.0, timeout_ms=patience_ms)
        while True:
            record, reason = self._record(pchannel), NOBODY
            left_ms = backoff.deadline_ms - self._runtime.monotonic_ms()
            if record is not None and record.owner and record.state is Assignment.ASSIGNED:
                endpoint = self._dialer.endpoint(record.owner.address)
                try:
                    return await endpoint.call(
                        make(record.term), timeout_ms=max(int(left_ms), LEAST_CALL_MS)
                    )
                except Refused as error:
                    if error.refusal.kind not in ASK_AGAIN:
                        raise
                    reason = str(error)
            if backoff.is_overdue():
                text = f"pchannel {pchannel} could not be asked for {patience_ms / 1000:.0f} s: {reason}"
                raise Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text, after_ms=1_000))
            await backoff.pause()
