"""Keeps the sizes of a node's topics current, and visits only the channels that have changed."""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import batched, chain

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.core.access.grants import possible_topic
from woodpecker.streaming.core.archive.expiry import occupied_bytes
from woodpecker.streaming.core.archive.kept import size_of
from woodpecker.streaming.meters.board import OTHERS, Board, Labels, Reading, Turns, choose
from woodpecker.streaming.node.leader import PchannelLeader

NAMES_AT_ONCE = 2_000


class _LogSizes:
    """The sizes in one log.

    Attributes:
        topics: the size of each topic's partitions in this log.
    """

    def __init__(self, leader: PchannelLeader, turns: Turns) -> None:
        self.topics: dict[str, int] = {}
        self._leader = leader
        self._turns = turns
        self._agenda = leader.sequencer.fold.changes.follow(leader.sequencer.fold.vchannels)
        self._channels: dict[int, tuple[str, int]] = {}
        self._further_partitions = Counter[str]()
        self._total_bytes = 0

    async def update(self) -> list[str]:
        """Measure what may have changed, and return the topics that it belongs to."""
        leader, fold, changed = self._leader, self._leader.sequencer.fold, []
        catalog = leader.context.catalog
        self._agenda.add(*fold.written)
        for vcid in self._agenda.due():
            if vcid in self._channels:
                changed.append(self._remove(vcid))
            if (channel := fold.vchannels.get(vcid)) is not None:
                topic, is_guess = channel.name, False
                if possible_topic(topic):
                    topic = await catalog.counted_under(vcid, channel.name)
                    is_guess = not catalog.has(vcid, channel.name)
                self._add(vcid, topic, occupied_bytes(fold, vcid, earliest=leader.earliest))
                changed.append(topic)
                # No record of the channel reports a trim of its log.
                if is_guess or size_of(fold.kept.get(vcid, ())):
                    self._agenda.add(vcid)
            await self._turns.step()
        return changed

    def reading(self, named: frozenset[Labels]) -> Reading:
        """Return the sizes of the named topics, and one sum for all others."""
        found = {name: self.topics[name[0]] for name in named if name[0] in self.topics}
        if len(found) < len(self.topics):
            found[OTHERS,] = self._total_bytes - sum(found.values())
        return found

    def _add(self, vcid: int, topic: str, size_bytes: int) -> None:
        self._channels[vcid] = topic, size_bytes
        self._total_bytes += size_bytes
        if topic in self.topics:
            self._further_partitions[topic] += 1
            self.topics[topic] += size_bytes
        else:
            self.topics[topic] = size_bytes

    def _remove(self, vcid: int) -> str:
        topic, size_bytes = self._channels.pop(vcid)
        self._total_bytes -= size_bytes
        if (further := self._further_partitions.pop(topic, 0)) > 1:
            self._further_partitions[topic] = further - 1
        if further:
            self.topics[topic] -= size_bytes
        else:
            del self.topics[topic]
        return topic


class TopicSizes:
    """Shows the largest topics on a board.

    Only a changed topic can displace a named one. All are compared again when a named topic has
    become so small that an unchanged one may deserve its series.
    """

    def __init__(self, board: Board, limit: int, runtime: Runtime) -> None:
        self._board = board
        self._limit = limit
        self._turns = Turns(runtime)
        self._logs: dict[PchannelLeader, _LogSizes] = {}
        self._unnamed_bytes = -1  # no unnamed topic is larger; -1 if all are named

    async def measure(self, leaders: Sequence[PchannelLeader]) -> None:
        """Bring the board up to date."""
        has_lost_log = not self._logs.keys() <= set(leaders)
        logs = self._logs = {
            leader: self._logs.get(leader) or _LogSizes(leader, self._turns) for leader in leaders
        }
        changed = [topic for log in logs.values() for topic in await log.update()]
        named = await self._choose(changed)
        if has_lost_log or self._may_have_missed(named):
            self._unnamed_bytes = -1
            named = await self._choose(chain.from_iterable(log.topics for log in logs.values()))
        self._board.show({leader: log.reading(named) for leader, log in logs.items()}, named)

    async def _choose(self, topics: Iterable[str]) -> frozenset[Labels]:
        """Return the heaviest among these topics and the named ones."""
        before = self._board.named
        weights = self._weights(name for (name,) in before)
        for some in batched(topics, NAMES_AT_ONCE, strict=False):
            weights |= self._weights(some)
            named = choose(weights, before, self._limit)
            passed = (weight for name, weight in weights.items() if name not in named)
            self._unnamed_bytes = max(self._unnamed_bytes, max(passed, default=-1))
            weights = {name: weight for name, weight in weights.items() if name in named}
            await self._turns.step(len(some))
        return frozenset(weights)

    def _weights(self, topics: Iterable[str]) -> dict[Labels, int]:
        weights: dict[Labels, int] = {}
        wanted = dict.fromkeys(topics)
        for log in self._logs.values():
            for topic in filter(log.topics.__contains__, wanted):
                weights[topic,] = weights.get((topic,), 0) + log.topics[topic]
        return weights

    def _may_have_missed(self, named: frozenset[Labels]) -> bool:
        if len(named) < self._limit:
            return self._unnamed_bytes >= 0
        weights = self._weights(name for (name,) in named).values()
        return any(2 * weight + 1 < self._unnamed_bytes for weight in weights)
