"""A node's AssignmentService, which forwards everything to the current coordinator."""

from typing import Any

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming import frames
from woodpecker.streaming.codec.records import COORDINATOR
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.ports import Dialer, Endpoint, Stream
from woodpecker.streaming.requests import Request

HOPS = 4  # the most attempts to reach the coordinator for one request
# Broadcasts and channel creation can be slow, and the caller has its own timeout.
CALL_TIMEOUT_MS = 60_000


class Relay:
    """An ``AssignmentServer`` that forwards requests and streams to the current coordinator."""

    def __init__(self, records: StreamRecords, dialer: Dialer, runtime: Runtime) -> None:
        self._records = records
        self._dialer = dialer
        self._runtime = runtime
        self._address = ""  # the last known address of the coordinator

    async def assign[Reply](self, request: Request[Reply]) -> Reply:
        """Forward a request to the coordinator and return its response.

        Raises: Refused: the coordinator's own refusal, or UNAVAILABLE if none can be reached.
        """
        refused: Refused | None = None
        for _ in range(HOPS):
            endpoint = await self._coordinator()
            try:
                return await endpoint.call(request, timeout_ms=CALL_TIMEOUT_MS)
            except Refused as error:
                if error.refusal.kind not in (ErrorCode.NOT_LEADER, ErrorCode.UNAVAILABLE):
                    raise
                refused = error
                # That coordinator was replaced or is unreachable. Unless it names its successor,
                # read the coordinator record again.
                self._address = ""
                if error.refusal.kind is ErrorCode.NOT_LEADER:
                    self._address = error.refusal.address
        assert refused is not None
        text = f"no coordinator can be reached: {refused}; try again in a few seconds"
        raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text))

    async def discover(self, stream: Stream[frames.DiscoverDown, frames.DiscoverUp]) -> None:
        """Relay a Discover stream in both directions until either side ends it.

        Raises: the same errors as ``assign``.
        """
        coordinator = (await self._coordinator()).discover()
        scope = Scope(self._runtime, on_failure=lambda _: coordinator.cut())
        scope.background(_pass_up(stream, coordinator), "relay up")
        try:
            await scope.task(_pass_on(coordinator, stream), "relay down")
        except Refused as error:
            if error.refusal.kind is ErrorCode.NOT_LEADER:
                self._address = error.refusal.address
            elif error.refusal.kind in (ErrorCode.UNKNOWN, ErrorCode.UNAVAILABLE):
                self._address = ""
            raise
        finally:
            coordinator.cut()
            await scope.close()

    def forget_coordinator(self) -> None:
        """Look the coordinator up again before the next request."""
        self._address = ""

    async def _coordinator(self) -> Endpoint:
        if not self._address:
            try:
                record = (await self._records.load(COORDINATOR)).record
            except WoodpeckerError as error:
                text = f"this node cannot look up the coordinator: {error}"
                raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text)) from error
            if record is None or not record.address:
                text = "no coordinator has ever run here: start one"
                raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text))
            self._address = record.address
        return self._dialer.endpoint(self._address)


async def _pass_up[Frame](client: Stream[Any, Frame], coordinator: Stream[Frame, Any]) -> None:
    try:
        await _pass_on(client, coordinator)
    except Refused:
        coordinator.cut()


async def _pass_on[Frame](source: Stream[Any, Frame], target: Stream[Frame, Any]) -> None:
    while (frame := await source.receive()) is not None:
        await target.send(frame)
    await target.close()
