"""Finishes channels, and keeps that apart from their broadcasts and growths [C1803, C1805]."""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_waves
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.channels.modes import is_restored
from woodpecker.streaming.core.records import Life, VchannelRecord, topic_if_first
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.write.admission import finished
from woodpecker.streaming.core.write.finishing import several_partitions
from woodpecker.streaming.requests import GetReadPoint

ASKED_AT_ONCE = 64
WAIT_MS, LOOK_MS = 2_000.0, 10.0  # for the broadcasts that have begun


class FinishGate:
    """Lets either finishes or broadcasts of a channel be under way, but not both.

    Args:
        is_due: says whether a broadcast that has begun may still write to a channel.
    """

    def __init__(self, runtime: Runtime, is_due: Callable[[str], bool]) -> None:
        self._runtime = runtime
        self._is_due = is_due
        self._finishes, self._broadcasts = Counter[str](), Counter[str]()

    @contextmanager
    def broadcasting(self, targets: Sequence[str]) -> Iterator[None]:
        """Keep finishes of these channels waiting. Raises: Refused (LATER): one is under way."""
        names = {*targets, *filter(None, map(topic_if_first, targets))}
        if busy := names & self._finishes.keys():
            raise _later(f"channel {min(busy)!r} is being finished: try again")
        with _counted(self._broadcasts, names):
            yield

    @asynccontextmanager
    async def finishing(self, name: str) -> AsyncIterator[None]:
        """Wait for a channel's broadcasts, and keep new ones out. Raises: Refused (LATER)."""
        until_ms = self._runtime.monotonic_ms() + WAIT_MS
        with _counted(self._finishes, {name}):
            while name in self._broadcasts or self._is_due(name):
                if self._runtime.monotonic_ms() >= until_ms:
                    raise _later(
                        f"a broadcast to {name!r} is under way, and must end first; `woodpecker "
                        "broadcast list` shows whether it is parked"
                    )
                await self._runtime.sleep_ms(LOOK_MS)
            yield


@contextmanager
def _counted(counts: Counter[str], names: set[str]) -> Iterator[None]:
    counts.update(names)
    try:
        yield
    finally:
        for name in names:
            counts[name] -= 1
            if not counts[name]:
                del counts[name]


async def mark(catalog: ChannelCatalog, record: VchannelRecord) -> None:
    """Store that a channel may be finished from now on. Raises: Refused: INVALID, LATER."""

    def decide(before: VchannelRecord | None) -> VchannelRecord:
        if before is None or before.vcid != record.vcid or before.state is not Life.ACTIVE:
            raise _later(f"channel {record.name!r} has just been deleted")
        if before.partitions > 1 or before.growing_to:
            raise Refused(several_partitions(record.name))
        return replace(before, may_be_finished=True)

    if not record.may_be_finished or record.partitions > 1:
        await catalog.change(record.name, decide)


async def check_unfinished(
    owners: Owners, records: Iterable[VchannelRecord], what: str = "takes no more messages"
) -> None:
    """Raise Refused if one of these channels is finished, or its leader cannot tell."""

    async def check(record: VchannelRecord) -> None:
        request = GetReadPoint(pchannel=record.pchannel, vcid=record.vcid)
        try:
            point = await owners.call(record.pchannel, lambda _: request)
        except Refused as error:
            raise _later(f"it is not known whether {record.name!r} is finished: {error}") from None
        if point.is_finished:
            raise Refused(finished(record.name, what))

    if doubted := [record for record in records if _may_be_finished(record)]:
        await in_waves(check, doubted, ASKED_AT_ONCE)


def _may_be_finished(record: VchannelRecord) -> bool:
    # A channel that was restored by itself has brought its log along, but not its record.
    is_single = record.partitions == 1 and not record.topic
    return is_single and (record.may_be_finished or is_restored(record.pchannel))


def _later(text: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.LATER, message=text))
