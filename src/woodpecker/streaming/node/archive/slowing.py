"""Slows the heaviest topics of a log whose copying cannot keep up, or whose disk is short.

Otherwise the uncopied part of the log would grow without bound, or the disk would fill. Each cause
gives the whole log a limit, and the lower one is divided among its topics. Light topics keep what
they write, so that one flood does not slow its neighbours.

``streaming/core/archive/slowing.py`` and ``log/rules/disk_space.py`` have the rules.
"""

import logging
from collections import Counter

from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.archive import slowing
from woodpecker.streaming.core.archive.slowing import ArchiveProgress, Slowing
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.quotas import Account, slowed_as

NAMED_TOPICS = 5  # in the status of a log
SLOWED_FOR_MS = 10_000.0  # a topic counts as slowed for this long after a producer had to wait
WAITING_FOR_MS = 3_000.0  # and for this long as wanting more than it gets

_log = logging.getLogger("woodpecker.streaming")


class SlowedTopics:
    """Gives the heavy topics of one leader a rate, which is enforced like that of a quota."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._figures = leader.archive.figures
        self._state = Slowing()
        self._accounts: dict[str, Account] = {}  # by topic
        self._looked_ms, self._copied_bytes = leader.runtime.monotonic_ms(), 0
        self._merged_bytes = 0

    def look(self) -> None:
        """Adjust the rates. Call this once a second, after ``Counts.tell``."""
        leader, figures, now_ms = self._leader, self._figures, self._leader.runtime.monotonic_ms()
        merged_bytes = figures.merged_bytes - self._merged_bytes
        self._merged_bytes = figures.merged_bytes
        if not (leader.counts.received_bytes or figures.copying.size_bytes or self._is_active):
            self._looked_ms, self._copied_bytes = now_ms, figures.copied_bytes
            return
        seen = ArchiveProgress(
            passed_ms=max(now_ms - self._looked_ms, 1.0),
            written_bytes=sum(leader.counts.received_bytes.values()),
            copied_bytes=figures.copied_bytes - self._copied_bytes,
            debt_bytes=figures.copying.size_bytes,
            stuck_ms=figures.stuck_ms,
            has_delayed=bool(self._delayed_since(self._looked_ms)),
            merged_bytes=merged_bytes if figures.is_merging_behind else None,
        )
        self._looked_ms, self._copied_bytes = now_ms, figures.copied_bytes
        self._state = slowing.step(self._state, seen, leader.settings)
        before = self._accounts
        # A limit of 0 means that there is none.
        disk_limit = leader.disk.room.rate_bytes_s if leader.settings.slow_producers else 0
        limit = min(filter(None, (self._state.limit_bytes_s, disk_limit)), default=0)
        figures.slowed_by_disk = limit == disk_limit > 0
        self._accounts = self._divide_limit(limit, seen.passed_ms) if limit else {}
        # Accounts are changed in place, so the leader only has to learn which topics have one.
        if self._accounts.keys() != before.keys():
            leader.slow_topics(self._accounts)
        self._report(self._delayed_since(now_ms - SLOWED_FOR_MS))

    @property
    def _is_active(self) -> bool:
        return bool(self._state.limit_bytes_s or self._state.losing_ms or self._accounts)

    def _delayed_since(self, since_ms: float) -> set[str]:
        return {
            topic
            for topic, account in self._accounts.items()
            if account.delayed_until_ms > since_ms
        }

    def _divide_limit(self, limit_bytes_s: int, passed_ms: float) -> dict[str, Account]:
        """Return an account for each topic that comes near its part of the log's limit."""
        leader, rates = self._leader, Counter[str]()
        for vcid, size_bytes in leader.counts.received_bytes.items():
            if channel := leader.sequencer.fold.vchannels.get(vcid):
                rates[slowed_as(channel.name)] += int(size_bytes * 1000 / passed_ms)
        waiting = self._delayed_since(self._looked_ms - WAITING_FOR_MS)
        others = (rate for topic, rate in rates.items() if topic not in waiting)
        quota = Quota(bytes_s=slowing.topic_limit(limit_bytes_s, others, len(waiting)))
        # A topic at half its part could exceed it before the next look.
        heavy = {topic for topic, rate in rates.items() if 2 * rate > quota.bytes_s}
        accounts = {}
        # A delayed producer may send nothing for a while, and must not lose its limit for that.
        for topic in sorted(heavy | self._delayed_since(self._looked_ms - SLOWED_FOR_MS)):
            account = self._accounts.get(topic) or Account(
                f"{topic} in {leader.name}", quota, topic
            )
            # What was spare under the old quota may not be under the new one.
            account.quota, account.spare_bytes = quota, 0
            accounts[topic] = account
        return accounts

    def _report(self, topics: set[str]) -> None:
        figures, name = self._figures, self._leader.name
        if topics and not figures.slowed_topics:
            why = "space is freed on its disk" if figures.slowed_by_disk else "it can be archived"
            _log.warning(
                "%s is written faster than %s, so its heaviest producers are slowed; "
                "`woodpecker status` names their topics", name, why,
            )  # fmt: skip
        elif figures.slowed_topics and not topics:
            _log.info("%s: producers are no longer slowed", name)
        figures.slowed_topics = sorted(topics)
        figures.slowed_bytes_s = self._accounts[min(topics)].quota.bytes_s if topics else 0
