"""Measures the lag of Kafka's consumer groups.

A group's offsets lie in one log and its partitions in any. The node that has the offsets asks all
leaders where their partitions end, so exactly one node reports a group, with or without consumers.
In a large cluster it first asks the coordinator which logs have changed.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

from woodpecker.base.runtime.waves import in_waves
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.client.connection.calls import ask_coordinator, ask_owner
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.meters.board import NAME_MAX_CHARS, Board, Labels, Turns
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.streaming.requests.groups import ListEnds, PartitionEnds

LOGS_AT_ONCE = 16
ANSWER_MS = 2_000
FEW_LOGS = 3  # asking so few is no dearer than asking the coordinator
# A leader can learn a start more exactly without writing anything.
ASK_AGAIN_MS = 300_000.0

_Partition = tuple[str, int, int]  # its topic, start and end
_Revision = tuple[int, int]  # of a log: its term, and the revision within it


class GroupMeter:
    """Measures the groups that one node coordinates, by group and topic.

    Args:
        env: reaches the other members. Its routing is started when the first group is seen.

    Attributes:
        missing_logs: how many logs did not answer in the last round. Their last answers are used.
    """

    def __init__(self, limit: int, env: Environment) -> None:
        self.lags = Board(limit, env.runtime)
        self.missing_logs = 0
        self._env = replace(env, timeout_ms=ANSWER_MS)
        self._turns = Turns(env.runtime)
        self._is_following = False
        self._pages: dict[str, Sequence[PartitionEnds]] = {}  # by pchannel
        # The revision that the pages of a log include, and when they were asked for.
        self._asked: dict[str, tuple[_Revision, float]] = {}

    async def measure(self, leaders: Sequence[PchannelLeader]) -> None:
        """Take new readings."""
        homes = [
            leader
            for leader in leaders
            if any(group.offsets for group in leader.sequencer.fold.groups.values())
        ]
        if homes and not self._is_following:
            self._is_following = True
            self._env.routing.start()
        pchannels = list(self._env.routing.map.entries) if homes else []
        revisions = await self._revisions() if len(pchannels) > FEW_LOGS else {}
        answered = await in_waves(
            lambda name: self._ask(name, revisions.get(name)), pchannels, LOGS_AT_ONCE
        )
        self.missing_logs = sum(not has_answered for has_answered in answered)
        self._pages = {name: self._pages.get(name, ()) for name in pchannels}
        self._asked = {name: asked for name, asked in self._asked.items() if name in self._pages}
        partitions, kept = await self._partitions()
        await self.lags.publish(
            {leader: await self._lags_in(leader, partitions, kept) for leader in homes}
        )

    async def _revisions(self) -> Mapping[str, _Revision]:
        """Return the revision of each log, as far as the coordinator and its leader tell it."""
        try:
            state = await ask_coordinator(self._env, DescribeCluster(), "measure lag")
        except WoodpeckerError:
            return {}
        return {
            pchannel.pchannel: (status.term, status.revision)
            for pchannel in state.pchannels
            if (status := pchannel.status) is not None
            and status.revision
            and status.state == "serving"
        }

    async def _ask(self, pchannel: str, revision: _Revision | None) -> bool:
        """Refresh what is known of a log, and return whether its leader answered."""
        if self._env.routing.owner(pchannel) is None:
            return False
        now_ms, (known, asked_ms) = (
            self._env.runtime.monotonic_ms(),
            self._asked.get(pchannel, (None, 0.0)),
        )
        if revision is not None and revision == known and now_ms - asked_ms < ASK_AGAIN_MS:
            return True
        pages: list[PartitionEnds] = []
        try:
            while not pages or pages[-1].more:
                request = ListEnds(pchannel=pchannel, after=pages[-1].vcids[-1] if pages else 0)
                pages.append(await ask_owner(self._env, pchannel, request, "measure lag"))
        except WoodpeckerError:
            # The leader is unreachable.
            return False
        self._pages[pchannel] = pages
        if revision is not None:
            self._asked[pchannel] = revision, now_ms
        return True

    async def _partitions(self) -> tuple[Mapping[int, _Partition], Mapping[str, int]]:
        """Return all partitions by vcid, and the number of offsets that each topic keeps."""
        partitions, kept = dict[int, _Partition](), Counter[str]()
        holders = self._env.routing.map.holders
        for log, page in [(log, page) for log, pages in self._pages.items() for page in pages]:
            columns = zip(page.vcids, page.topics, page.starts, page.ends, strict=True)
            for vcid, topic, start, end in columns:
                # An answer from before a split also lists the partitions that have left.
                if holders.of(log, vcid) == log:
                    partitions[vcid] = topic, start, end
                    kept[topic] += end - start
            await self._turns.step(len(page.vcids))
        return partitions, kept

    async def _lags_in(
        self, leader: PchannelLeader, partitions: Mapping[int, _Partition], kept: Mapping[str, int]
    ) -> Counter[Labels]:
        """Subtract what each group has read from its topics. A partition without a commit is unread."""
        lags = Counter[Labels]()
        for name, group in dict(leader.sequencer.fold.groups).items():
            read = Counter[str]()
            for vcid, committed in group.offsets:
                if vcid in partitions:
                    topic, start, end = partitions[vcid]
                    read[topic] += min(max(committed.offset, start), end) - start
                await self._turns.step()
            for topic, count in read.items():
                lags[name[:NAME_MAX_CHARS], topic] += kept[topic] - count
        return lags
