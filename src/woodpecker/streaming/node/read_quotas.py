"""Keeps one node's shares of the quotas on reading, and finds those that apply to a channel."""

from collections.abc import Callable, Mapping

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.observability.base import Observer
from woodpecker.observability.names import Counter
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.auth.read_rates import Rates, ReadRate
from woodpecker.streaming.core.access.grants import Rules, possible_topic, quotas_of
from woodpecker.streaming.core.access.quotas import NOTHING, QuotaUsage
from woodpecker.streaming.core.fold import Fold

KNOWN_CHANNELS = 100_000


class ReadQuotas:
    """Has a ``ReadRate`` for each quota that was needed on this node. Use it on one event loop.

    Args:
        topic_of: returns the topic of a partition if a quota names it, or else "". It returns None
            while the channel's record is being read.
        named_series: how many quotas get series of their own in the metrics.
    """

    def __init__(
        self,
        authorizer: Authorizer,
        runtime: Runtime,
        topic_of: Callable[[Rules, int, str], str | None],
        observer: Observer,
        named_series: int,
    ) -> None:
        self._authorizer = authorizer
        self._runtime = runtime
        self._topic_of = topic_of
        self._observer = observer
        self._named_series = named_series
        self._labels: set[str] = set()
        self._rules = authorizer.rules
        self._rates: dict[str, ReadRate] = {}
        self._by_vcid: dict[int, Rates] = {}
        self._others: Mapping[str, QuotaUsage] = {}

    def of(self, fold: Fold, vcid: int) -> Rates:
        """Return the rates that apply to a channel now. This is called for every batch."""
        rules = self._authorizer.rules
        if rules is not self._rules:
            self._follow()
        if rules is None or not rules.quotas:
            return ()
        rates = self._by_vcid.get(vcid)
        return self._find(rules, fold, vcid) if rates is None else rates

    def by_name(self, name: str, topic: str) -> Rates:
        """Do the same as ``of`` for a channel that any node may lead."""
        if (rules := self._authorizer.rules) is not self._rules:
            self._follow()
        quotas = () if rules is None else quotas_of(rules, name, topic)
        return tuple(
            self._rate(names, quota.read_bytes_s) for names, quota in quotas if quota.read_bytes_s
        )

    def _find(self, rules: Rules, fold: Fold, vcid: int) -> Rates:
        channel = fold.vchannels.get(vcid)
        if channel is None:
            return ()
        topic = self._topic_of(rules, vcid, channel.name)
        # Until its record is known, a name like db:1 is taken for a partition, which it usually is.
        rates = self.by_name(channel.name, possible_topic(channel.name) if topic is None else topic)
        if topic is not None:
            if len(self._by_vcid) >= KNOWN_CHANNELS:
                self._by_vcid.clear()
            self._by_vcid[vcid] = rates
        return rates

    def _rate(self, names: str, bytes_s: int) -> ReadRate:
        if names not in self._rates:
            self._rates[names] = ReadRate(names, self._runtime)
            self._rates[names].limit(bytes_s, self._others.get(names, NOTHING))
        return self._rates[names]

    def _follow(self) -> None:
        """Apply the current rules and the usage of the other nodes to all rates."""
        rules = self._authorizer.rules
        if rules is not self._rules:
            self._rules = rules
            self._by_vcid.clear()
        for names, rate in list(self._rates.items()):
            quota = None if rules is None else rules.quotas.get(names)
            rate.limit(quota.read_bytes_s if quota else 0, self._others.get(names, NOTHING))
            if not rate.bytes_s:
                del self._rates[names]

    def hear(self, others: Mapping[str, QuotaUsage]) -> None:
        """Divide the rates by the combined usage of all other nodes."""
        self._others = others
        self._follow()

    def report(self, seconds: float) -> list[QuotaUsage]:
        """Return this node's usage since the last call, and add it to the metrics."""
        self._follow()
        for names, rate in self._rates.items():
            if rate.read_bytes > 0 or rate.waited_ms:
                if len(self._labels) < self._named_series:
                    self._labels.add(names)
                count, label = self._observer.count, names if names in self._labels else ""
                count(Counter.STREAM_QUOTA_READ, max(0, rate.read_bytes), quota=label)
                count(Counter.STREAM_QUOTA_READ_WAIT, round(rate.waited_ms), quota=label)
        return [rate.report(seconds) for rate in self._rates.values()]
