"""Measures the lag of subscriptions, in the partitions that one node leads.

A shared subscription counts its own messages. An ordinary one stores only a position in the log,
and finding the offset there may need a read. That is done once for each position, in a task of its
own, so an idle service reads nothing and a slow bucket delays no other metric.
"""

from collections import Counter
from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.meters.board import NAME_MAX_CHARS, Board, Labels, Turns
from woodpecker.streaming.node.holders import find_holders
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.locating import offset_at

LOOKUP_GAP_MS = 20.0
RETRY_MS = 60_000.0

_Key = tuple[PchannelLeader, int, str]  # with the vcid and the name of a subscription
_SeqIndex = tuple[int, int]  # a seq, and an index within the entry there


@dataclass(frozen=True, slots=True)
class _Located:
    """The offset at a position, and the lag at the time when it was found."""

    position: _SeqIndex
    offset: int
    lag: int


class SubscriptionMeter:
    """Measures by subscription, topic and kind. Run ``measure`` and ``locate`` in two tasks."""

    def __init__(self, limit: int, runtime: Runtime) -> None:
        self.lags = Board(limit, runtime)
        self.held = Board(limit, runtime)
        self._runtime = runtime
        self._turns = Turns(runtime)
        self._located: dict[_Key, _Located] = {}
        self._retry_ms: dict[_Key, float] = {}

    async def measure(self, leaders: Sequence[PchannelLeader]) -> None:
        """Take new readings from memory."""
        await self.lags.publish({leader: await self._lags_in(leader) for leader in leaders})
        await self.held.publish({leader: await _held_in(leader) for leader in leaders})

    async def locate(self, leaders: Sequence[PchannelLeader]) -> None:
        """Find the offsets of the ordinary subscriptions that have moved."""
        keys = {
            (leader, *key): None
            for leader in leaders
            for key in leader.subscriptions.all_positions()
        }
        self._located = {key: found for key, found in self._located.items() if key in keys}
        now_ms = self._runtime.monotonic_ms()
        self._retry_ms = {key: at_ms for key, at_ms in self._retry_ms.items() if at_ms > now_ms}
        for key in keys:
            await self._turns.step()
            if key not in self._retry_ms:
                try:
                    await self._locate(key)
                except Refused, WoodpeckerError:
                    self._retry_ms[key] = self._runtime.monotonic_ms() + RETRY_MS

    async def _locate(self, key: _Key) -> None:
        leader, vcid, name = key
        done = leader.subscriptions.positions.of(vcid).get(name)
        if done is None or leader.refusal is not None or vcid not in leader.sequencer.fold.offsets:
            return
        position, known = _first_pending(leader, vcid, done), self._located.get(key)
        if known is not None and known.position == position:
            return
        if _is_at_end(leader, vcid, done):
            self._located[key] = _Located(position, leader.sequencer.acked_offset(vcid), 0)
            return
        offset = await offset_at(leader, vcid, Position(*position))
        self._located[key] = _Located(position, offset, _lag_from(leader, vcid, offset))
        await self._runtime.sleep_ms(LOOKUP_GAP_MS)

    async def _lags_in(self, leader: PchannelLeader) -> Counter[Labels]:
        fold, lags = leader.sequencer.fold, Counter[Labels]()
        topic_of = leader.context.catalog.counted_under
        for (vcid, name), done in leader.subscriptions.all_positions().items():
            if vcid in fold.offsets and (lag := self._lag_of(leader, vcid, name, done)) is not None:
                topic = await topic_of(vcid, fold.vchannels[vcid].name)
                lags[name[:NAME_MAX_CHARS], topic, "ordinary"] += lag
            await self._turns.step()
        for vcid, name in list(fold.queues):
            if (queue := leader.queues.find(vcid, name)) is not None:
                found = queue.describe()
                lag = found.waiting + found.running + found.delayed
                topic = await topic_of(vcid, fold.vchannels[vcid].name)
                lags[name[:NAME_MAX_CHARS], topic, "shared"] += lag
            await self._turns.step(5)
        return lags

    def _lag_of(self, leader: PchannelLeader, vcid: int, name: str, done: Position) -> int | None:
        if _is_at_end(leader, vcid, done):
            return 0
        known = self._located.get((leader, vcid, name))
        if known is None:
            return None
        # The old offset of a subscription that has moved would count what it has read as lag.
        has_moved = known.position != _first_pending(leader, vcid, done)
        return known.lag if has_moved else _lag_from(leader, vcid, known.offset)


async def _held_in(leader: PchannelLeader) -> dict[Labels, int]:
    try:
        return {
            (holder.subscription, holder.channel): holder.size_bytes
            for holder in await find_holders(leader)
        }
    except Refused:
        return {}


def _first_pending(leader: PchannelLeader, vcid: int, done: Position) -> _SeqIndex:
    """Return the position of the first message that is neither acknowledged nor expired."""
    first = max(done, leader.starts.durable(vcid).position)
    return first.seq, first.index


def _is_at_end(leader: PchannelLeader, vcid: int, done: Position) -> bool:
    """Return whether the position is known to lie behind the channel's last message."""
    newest = leader.counts.newest.get(vcid)
    return done.seq >= (leader.subscriptions.idle_from if newest is None else newest.end)


def _lag_from(leader: PchannelLeader, vcid: int, offset: int) -> int:
    offsets = leader.sequencer.fold.offsets.get(vcid)
    return 0 if offsets is None else max(0, offsets.next - offset)
