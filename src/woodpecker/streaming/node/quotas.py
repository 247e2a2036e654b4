"""Quota accounting and enforcement on one node. ``core/access/quotas.py`` has the rules."""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from msgspec import Struct

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.observability.base import SILENT, Observer
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.core.access.grants import Quota, Rules, possible_topic, quotas_of
from woodpecker.streaming.core.access.quotas import (
    NO_DEBT,
    NOTHING,
    SETTLED_MS,
    Bucket,
    Named,
    QuotaUsage,
    consumers_problem,
    kept_problem,
    rate_problem,
    share,
    spare_bytes,
    together,
)
from woodpecker.streaming.core.access.shares import ADVANCE_MS, Shares, Writer
from woodpecker.streaming.core.archive.slowing import slowed
from woodpecker.streaming.core.cluster.quota_totals import RESEND_MS
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.catalog import NodeCatalog
from woodpecker.streaming.node.channel_authorizer import find_topic
from woodpecker.streaming.node.read_quotas import ReadQuotas
from woodpecker.streaming.node.stored_sizes import StoredSizes

TELL_MS = 1_000.0
# After 15 s without a coordinator, a node counts only its own usage.
STALE_MS = 15_000.0 + RESEND_MS
RECOUNT_MS = 30_000.0  # for the stored bytes of an idle log
LOOKUPS_AT_ONCE = 64
FETCHER_MS = 30_000.0  # a Kafka client counts as a consumer for this long after its last fetch
_NOT_LOOKED_UP = Refusal(
    kind=ErrorCode.LATER,
    message="the channel's record is needed to check a quota, and was not read yet",
    after_ms=100,
)


class Account(Struct, eq=False):
    """One quota on writing as this node applies it, or the rate of a slowed topic.

    Attributes:
        names: the channels that it applies to.
        slowed_topic: that topic, or "" for a quota.
        spare_bytes: so many more bytes are certainly within it. ``Quotas.is_exceeded`` renews this.
        delayed_until_ms: when the last wait of a slowed topic's producer ends.
    """

    names: str
    quota: Quota
    slowed_topic: str = ""
    spare_bytes: float = 0
    delayed_until_ms: float = float("-inf")


Accounts = tuple[Account, ...]


def slowed_as(channel: str) -> str:
    """Return the name under which a channel is slowed. The partitions of a topic share a rate."""
    return possible_topic(channel) or channel


class Quotas:
    """Tracks the write rate, stored bytes and consumers of a node's channels against their quotas.

    Nodes exchange their usage through the coordinator. The checks are cheap when no quota is set.
    Use it from one event loop.

    Attributes:
        reads: the quotas on reading. ``observer`` and ``named_series`` are for their metrics.
        slowed: by pchannel, the fold of each log that slows topics, and their accounts.
    """

    def __init__(
        self,
        authorizer: Authorizer,
        runtime: Runtime,
        catalog: NodeCatalog,
        observer: Observer = SILENT,
        named_series: int = 0,
    ) -> None:
        self.reads = ReadQuotas(authorizer, runtime, self._topic_of, observer, named_series)
        self.slowed: dict[str, tuple[Fold, Mapping[str, Account]]] = {}
        self._authorizer = authorizer
        self._runtime = runtime
        self._catalog = catalog
        self._scope = Scope(runtime)
        self._known: dict[int, Accounts] = {}  # by vcid
        self._known_for: Rules | None = None
        self._looking: set[int] = set()  # vcids whose records are being read
        # Unless noted otherwise, the keys below are the channel names that a quota applies to.
        self._accounts: dict[str, Account] = {}
        self._buckets: dict[str, Bucket] = {}
        self._shares: dict[str, Shares] = {}  # only of rates that were exceeded lately
        self._wrote: Counter[str] = Counter()  # bytes written since the last report
        self._waiting: set[str] = set()  # quotas that delayed a writer since the last report
        self._kept: dict[str, Counter[str]] = {}  # stored bytes by pchannel, then by quota
        # By pchannel, the rules and the bounds of the log at the last count, and its time.
        self._counted: dict[str, tuple[tuple[Rules | None, int, int], float]] = {}
        self._sizes: dict[str, StoredSizes] = {}  # by pchannel
        self._full_ms: dict[str, float] = {}  # when each storage quota became full
        self._consumers: Counter[tuple[int, str]] = Counter()  # by vcid and name
        self._fetchers: dict[Hashable, dict[str, float]] = {}  # last fetch by client and topic
        self._others: dict[str, QuotaUsage] = {}
        self._heard_ms = self._told_ms = runtime.monotonic_ms()
        self._use: list[QuotaUsage] = []

    # --- which quotas apply ---

    def _quotas_of(self, rules: Rules, vcid: int, name: str) -> Iterable[tuple[str, Quota]]:
        return quotas_of(rules, name, self._topic_of(rules, vcid, name) or "")

    def _topic_of(self, rules: Rules, vcid: int, name: str) -> str | None:
        """Return the topic of a partition if a quota names it, or else "".

        Only its record says whether ``db:1`` is a partition of ``db``. None means that the record
        is still being read.
        """
        if possible_topic(name) not in rules.quotas:
            return ""
        topic = self._authorizer.topics.get(vcid)
        if topic is None and vcid not in self._looking and len(self._looking) < LOOKUPS_AT_ONCE:
            self._looking.add(vcid)
            lookup = find_topic(self._authorizer, self._catalog, vcid, name)
            task = self._scope.background(lookup, f"topic of {name}")
            task.add_done_callback(lambda _: self._looking.discard(vcid))
        return topic

    # --- producers ---

    def accounts_of(self, fold: Fold, vcid: int) -> Accounts:
        """Return the quotas on writing that apply to a channel now."""
        if self._authorizer.rules is not self._known_for:
            self._known_for = self._authorizer.rules
            self._known.clear()
            self._accounts.clear()
        known = self._known.get(vcid)
        return self._find_accounts(fold, vcid) if known is None else known

    def _find_accounts(self, fold: Fold, vcid: int) -> Accounts:
        rules, channel = self._authorizer.rules or Rules(), fold.vchannels.get(vcid)
        if channel is None:
            return ()
        topic = self._topic_of(rules, vcid, channel.name)
        found = tuple(
            self._accounts.setdefault(names, Account(names, quota))
            for names, quota in quotas_of(rules, channel.name, topic or "")
            if quota.bytes_s or quota.bytes_kept
        )
        for own_fold, accounts in self.slowed.values():
            if own_fold is fold and (account := accounts.get(slowed_as(channel.name))):
                found += (account,)
        if topic is not None:
            self._known[vcid] = found
        return found

    def slow(self, pchannel: str, fold: Fold, accounts: Mapping[str, Account]) -> None:
        """Replace the accounts of a log's slowed topics."""
        self.slowed[pchannel] = fold, accounts
        if not accounts:
            del self.slowed[pchannel]
        self._known.clear()

    def knows(self, vcid: int, accounts: Accounts) -> bool:
        """Return whether these are a channel's accounts for as long as the rules stay the same."""
        return self._authorizer.rules is self._known_for and self._known.get(vcid) is accounts

    def forget_channel(self, vcid: int) -> None:
        """Drop what is known about a deleted channel."""
        self._known.pop(vcid, None)

    def refusal(
        self, accounts: Accounts, writer: Writer | None = None, size_bytes: int = 0
    ) -> Refusal | None:
        """Return why one of these quotas forbids a batch now, or None.

        Args:
            writer: None for a batch that has already waited for ``wait_ms``.
        """
        now_ms = self._runtime.monotonic_ms()
        for account in accounts:
            refusal = self._kept_problem(account.names, account.quota, now_ms)
            if refusal is None and writer is not None:
                refusal = self._share_problem(account, writer, size_bytes, now_ms)
            if refusal is not None:
                return refusal
        return None

    def is_exceeded(self, accounts: Accounts) -> bool:
        """Return whether ``wait_ms`` may delay some client, and renew the accounts' spare bytes."""
        now_ms, is_exceeded = self._runtime.monotonic_ms(), False
        for account in accounts:
            names, quota = account.names, account.quota
            if self._rate_problem(account, now_ms) or self._settling_ms(account, now_ms):
                is_exceeded = True
            bucket, others = self._buckets.get(names, NO_DEBT), self._others.get(names, NOTHING)
            account.spare_bytes = spare_bytes(quota, bucket, others, self._kept_here(names), now_ms)
        return is_exceeded

    def wait_ms(self, writer: Writer, sizes: Mapping[Account, int]) -> int:
        """Return how long to delay a client that cannot be told to retry later. Then ask again."""
        now_ms, wait_ms = self._runtime.monotonic_ms(), 0
        for account, size_bytes in sizes.items():
            if refusal := self._rate_problem(account, now_ms):
                wait_ms = max(
                    wait_ms, self._own_wait_ms(account, refusal, writer, size_bytes, now_ms)
                )
            wait_ms = max(wait_ms, self._settling_ms(account, now_ms))
        return wait_ms

    def charge_client(self, writer: Writer, sizes: Mapping[Account, int]) -> int:
        """Note whose batches ``charge`` has counted, and return how long that client should pause."""
        now_ms, pause_ms = self._runtime.monotonic_ms(), 0
        for account, size_bytes in sizes.items():
            if debt_ms := self._charge_share(account, writer, size_bytes, now_ms):
                own_ms = self._shares[account.names].pause_ms(writer, size_bytes)
                pause_ms = max(pause_ms, min(debt_ms, own_ms))
        return pause_ms

    @property
    def share_entries(self) -> int:
        """The number of clients and waiting batches that the shares of all rates remember."""
        return sum(shares.entries for shares in self._shares.values())

    def _doubt_spares(self) -> None:
        """Make the next batch look at its quotas, because what counts against them has changed."""
        for account in self._accounts.values():
            account.spare_bytes = 0

    def _rate_problem(self, account: Account, now_ms: float) -> Refusal | None:
        names, quota = account.names, account.quota
        bucket, others = self._buckets.get(names, NO_DEBT), self._others.get(names, NOTHING)
        refusal = rate_problem(names, quota, bucket, others, now_ms)
        if refusal is not None and account.slowed_topic:
            account.delayed_until_ms = now_ms + refusal.after_ms
        elif refusal is not None:
            self._waiting.add(names)
        return refusal

    def _share_problem(
        self, account: Account, writer: Writer, size_bytes: int, now_ms: float
    ) -> Refusal | None:
        """Return why a batch must wait, if the rate is exceeded and so is its client's share."""
        refusal = self._rate_problem(account, now_ms)
        wait_ms = refusal and self._own_wait_ms(account, refusal, writer, size_bytes, now_ms)
        if refusal is None or not wait_ms:
            return None
        if account.slowed_topic:
            # A native producer sends its whole window again after each refusal, so those must be rare.
            return slowed(account.slowed_topic, account.quota.bytes_s, wait_ms + ADVANCE_MS)
        return replace(refusal, after_ms=wait_ms)

    def _own_wait_ms(
        self, account: Account, exceeded: Refusal, writer: Writer, size_bytes: int, now_ms: float
    ) -> int:
        shares = self._shares_of(account.names, self._rate_of(account), now_ms)
        wait_ms = shares.wait_ms(writer, size_bytes, exceeded.after_ms)
        # Whoever finds the rate no longer exceeded may write, but a crowd must not all come to look.
        return min(wait_ms, exceeded.after_ms * shares.debtors)

    def _charge_share(
        self, account: Account, writer: Writer, size_bytes: int, now_ms: float
    ) -> int:
        """Charge a written batch to its client, and return for how long the rate is exceeded."""
        if not account.quota.bytes_s:
            return 0
        names, rate = account.names, self._rate_of(account)
        bucket = self._buckets.get(names, NO_DEBT)
        if (debt_ms := bucket.wait_ms(rate, now_ms)) or names in self._shares:
            self._shares_of(names, rate, now_ms).wrote(
                writer, size_bytes, bucket.left(rate, now_ms)
            )
        return debt_ms

    def _rate_of(self, account: Account) -> int:
        return share(account.quota.bytes_s, self._others.get(account.names, NOTHING))

    def _shares_of(self, names: str, rate: int, now_ms: float) -> Shares:
        if (shares := self._shares.get(names)) is None:
            shares = self._shares[names] = Shares()
        shares.pay(rate, now_ms)
        return shares

    def _settling_ms(self, account: Account, now_ms: float) -> int:
        """Return the time after which a full quota on stored bytes accepts or rejects a batch."""
        if not self._kept_problem(account.names, account.quota, now_ms):
            return 0
        return max(int(self._full_ms[account.names] + SETTLED_MS - now_ms) + 2, 0)

    def _kept_problem(self, names: str, quota: Quota, now_ms: float) -> Refusal | None:
        if not quota.bytes_kept:
            return None
        kept_bytes = self._kept_here(names) + self._others.get(names, NOTHING).kept_bytes
        if kept_bytes < quota.bytes_kept:
            self._full_ms.pop(names, None)
            return None
        full_for_ms = now_ms - self._full_ms.setdefault(names, now_ms)
        return kept_problem(names, quota, kept_bytes, full_for_ms)

    def wrote(self, pchannel: str, fold: Fold, vcid: int, size_bytes: int, writer: Writer) -> None:
        """Charge an accepted batch to the quotas of its channel."""
        if accounts := self.accounts_of(fold, vcid):
            self.charge(pchannel, accounts, size_bytes)
            now_ms = self._runtime.monotonic_ms()
            for account in accounts:
                account.spare_bytes -= size_bytes
                self._charge_share(account, writer, size_bytes, now_ms)

    def charge(self, pchannel: str, accounts: Accounts, size_bytes: int) -> None:
        """Charge accepted batches whose size was already taken from the accounts' spare bytes."""
        now_ms = self._runtime.monotonic_ms()
        for account in accounts:
            if account.quota.bytes_kept and pchannel in self._kept:
                self._kept[pchannel][account.names] += size_bytes
            self._charge_rate(account.names, account.quota, size_bytes, now_ms)

    def admit_ephemeral(
        self, fold: Fold, vcid: int, size_bytes: int, writer: Writer
    ) -> Refusal | None:
        """Charge an ephemeral batch to the rates of its channel, or return why it must wait."""
        # What is never written adds nothing to the archive's debt.
        accounts = [account for account in self.accounts_of(fold, vcid) if not account.slowed_topic]
        now_ms = self._runtime.monotonic_ms()
        for account in accounts:
            if refusal := self._share_problem(account, writer, size_bytes, now_ms):
                return refusal
        for account in accounts:
            account.spare_bytes -= size_bytes
            self._charge_rate(account.names, account.quota, size_bytes, now_ms)
            self._charge_share(account, writer, size_bytes, now_ms)
        return None

    def _charge_rate(self, names: str, quota: Quota, size_bytes: int, now_ms: float) -> None:
        if quota.bytes_s:
            rate = share(quota.bytes_s, self._others.get(names, NOTHING))
            bucket = self._buckets.get(names, NO_DEBT)
            self._buckets[names] = bucket.with_written(size_bytes, rate, now_ms)
            self._wrote[names] += size_bytes

    # --- stored bytes ---

    def _kept_here(self, names: str) -> int:
        return sum(kept[names] for kept in self._kept.values())

    async def count_stored_bytes(
        self, pchannel: str, fold: Fold, earliest: int, clock_us: int,
        subscribed: Callable[[int], Position | None],
    ) -> None:  # fmt: skip
        """Recount the bytes that the channels of a pchannel retain. Call this every second."""
        rules, now_ms = self._authorizer.rules, self._runtime.monotonic_ms()
        basis = rules, fold.next_seq, earliest
        before, counted_ms = self._counted.pop(pchannel, (None, 0.0))
        # In an idle log, bytes can only expire, which matters only under a quota that is full.
        is_idle = basis == before and now_ms - counted_ms < RECOUNT_MS
        if is_idle and not any(self._kept[pchannel][names] for names in self._full_ms):
            self._counted[pchannel] = basis, counted_ms
            return
        found: Counter[str] = Counter()
        if rules is not None and any(quota.bytes_kept for quota in rules.quotas.values()):
            sizes = self._sizes.get(pchannel)
            if sizes is None or sizes.fold is not fold:
                sizes = self._sizes[pchannel] = StoredSizes(fold, self._runtime)
            found = await sizes.count(
                rules, partial(self._storage_quotas_of, rules),
                earliest=earliest, clock_us=clock_us, subscribed=subscribed,
            )  # fmt: skip
        elif sizes := self._sizes.pop(pchannel, None):
            sizes.close()
        if found - self._kept.get(pchannel, Counter()):
            self._doubt_spares()
        self._kept[pchannel] = found
        if not self._looking:
            self._counted[pchannel] = basis, now_ms

    def _storage_quotas_of(
        self, rules: Rules, vcid: int, name: str
    ) -> tuple[tuple[str, ...], bool]:
        topic = self._topic_of(rules, vcid, name)
        quotas = quotas_of(rules, name, topic or "")
        return tuple(names for names, quota in quotas if quota.bytes_kept), topic is not None

    def forget(self, pchannel: str) -> None:
        """Drop the stored bytes and slowed topics of a pchannel that this node no longer serves."""
        self.slowed.pop(pchannel, None)
        self._kept.pop(pchannel, None)
        self._counted.pop(pchannel, None)
        self._sizes.pop(pchannel, None)
        self._known.clear()

    # --- consumers ---

    def consumer_problem(self, fold: Fold, vcid: int) -> Refusal | None:
        """Return the refusal if a quota allows the channel no further consumer, or else None."""
        rules, channel = self._authorizer.rules, fold.vchannels.get(vcid)
        if rules is None or not rules.quotas or channel is None:
            return None
        topic = self._topic_of(rules, vcid, channel.name)
        if topic is None and rules.quotas[possible_topic(channel.name)].consumers:
            return _NOT_LOOKED_UP
        return self._consumers_problem(rules, (channel.name, topic or ""))

    def joined(self, fold: Fold, vcid: int) -> tuple[int, str]:
        """Count a new consumer of a channel and return the key to pass to ``left``."""
        channel = fold.vchannels.get(vcid)
        key = vcid, "" if channel is None else channel.name
        self._consumers[key] += 1
        return key

    def left(self, key: tuple[int, str]) -> None:
        """Stop counting a consumer that ``joined`` counted."""
        self._consumers[key] -= 1
        if not self._consumers[key]:
            del self._consumers[key]

    def fetched(self, client: Hashable, topic: str) -> Refusal | None:
        """Count a Kafka client as one consumer of a topic, or return why a quota forbids it.

        Kafka's protocol has no request that ends reading. The client therefore counts until
        ``disconnected`` is called, or until it has not fetched for ``FETCHER_MS``.
        """
        rules = self._authorizer.rules or Rules()
        if topic not in self._fetchers.get(client, ()):
            if not any(quota.consumers for _, quota in quotas_of(rules, topic)):
                return None
            if refusal := self._consumers_problem(rules, (topic, "")):
                return refusal
        self._fetchers.setdefault(client, {})[topic] = self._runtime.monotonic_ms()
        return None

    def disconnected(self, client: Hashable) -> None:
        """Stop counting a client that ``fetched`` counted."""
        self._fetchers.pop(client, None)

    def _consumers_problem(self, rules: Rules, channel: Named) -> Refusal | None:
        if not any(quota.consumers for _, quota in quotas_of(rules, *channel)):
            return None
        return consumers_problem(rules, channel, self._open_consumers(rules), self._others)

    def _open_consumers(self, rules: Rules) -> Counter[Named]:
        """Count the consumers by channel, and forget the Kafka clients that stopped fetching."""
        found: Counter[Named] = Counter()
        for (vcid, name), count in self._consumers.items():
            found[name, self._topic_of(rules, vcid, name) or ""] += count
        since_ms = self._runtime.monotonic_ms() - FETCHER_MS
        for client, topics in list(self._fetchers.items()):
            recent = {topic: at_ms for topic, at_ms in topics.items() if at_ms > since_ms}
            found.update((topic, "") for topic in recent)
            self._fetchers[client] = recent
            if not recent:
                del self._fetchers[client]
        return found

    # --- usage that nodes exchange through the coordinator ---

    @property
    def use(self) -> Sequence[QuotaUsage]:
        """This node's usage of each quota, recomputed at most once a second."""
        now_ms = self._runtime.monotonic_ms()
        if now_ms - self._heard_ms > STALE_MS:
            self._others.clear()
        if now_ms - self._told_ms < TELL_MS:
            return self._use
        rules, seconds = self._authorizer.rules or Rules(), (now_ms - self._told_ms) / 1000
        self._tend(rules, now_ms)
        consumers: Counter[str] = Counter()
        for channel, count in self._open_consumers(rules).items() if rules.quotas else ():
            consumers.update({names: count for names, _ in quotas_of(rules, *channel)})
        used = set(self._waiting).union(self._wrote, consumers, *self._kept.values())
        used &= rules.quotas.keys()
        found = [self._use_of(names, seconds, consumers[names]) for names in sorted(used)]
        if reads := self.reads.report(seconds):
            found = together([found, reads])
        self._use = [use for use in found if use != QuotaUsage(names=use.names)]
        self._told_ms = now_ms
        self._wrote.clear()
        self._waiting.clear()
        return self._use

    def _tend(self, rules: Rules, now_ms: float) -> None:
        """Drop unneeded buckets and shares, and note which storage quotas are full by now."""
        quotas = rules.quotas
        slowing = {
            account.names for _, accounts in self.slowed.values() for account in accounts.values()
        }
        self._buckets = {
            names: bucket
            for names, bucket in self._buckets.items()
            if names in quotas or names in slowing
        }
        for names, shares in list(self._shares.items()):
            shares.pay(shares.rate, now_ms)
            is_idle = self._buckets.get(names, NO_DEBT).left(shares.rate, now_ms) < shares.rate / 2
            if names not in self._buckets or (is_idle and not shares.has_claims):
                del self._shares[names]
        full_elsewhere = [
            names
            for names, use in self._others.items()
            if names in quotas and 0 < quotas[names].bytes_kept <= use.kept_bytes
        ]
        for names in set(full_elsewhere).union(self._full_ms, *self._kept.values()) & quotas.keys():
            self._kept_problem(names, quotas[names], now_ms)

    def _use_of(self, names: str, seconds: float, consumers: int) -> QuotaUsage:
        waits, wrote = names in self._waiting, self._wrote[names]
        return QuotaUsage(
            names=names,
            writers=int(waits or wrote > 0),
            waiting=int(waits),
            bytes_s=0 if waits else int(wrote / seconds),
            consumers=consumers,
            kept_bytes=self._kept_here(names),
        )

    def hear(self, others: Sequence[QuotaUsage]) -> None:
        """Record the combined usage of all other nodes."""
        if others:
            self._doubt_spares()
        self._others = {use.names: use for use in others}
        self.reads.hear(self._others)
        self._heard_ms = self._runtime.monotonic_ms()
