"""Adds up the nodes' use of quotas for the coordinator, at a cost that follows the changes."""

from collections.abc import Collection, Sequence

from woodpecker.streaming.core.access.quotas import QuotaUsage, together

# Totals that have not changed are repeated this often, so that nodes keep trusting them.
RESEND_MS = 5_000.0
_SNAPSHOTS = ""  # they are counted like a node, which never has this name


class QuotaTotals:
    """Knows what each node has last reported, and tells each what the others use together."""

    def __init__(self) -> None:
        self._reports: dict[str, dict[str, QuotaUsage]] = {}  # by node, then by quota
        self._users: dict[str, dict[str, QuotaUsage]] = {}  # by quota, then by node
        self._totals: dict[str, QuotaUsage] = {}  # by quota
        self._answers: dict[str, Sequence[QuotaUsage]] = {}  # by node, until any report changes

    @property
    def nodes(self) -> Collection[str]:
        """The nodes that use any quota."""
        return tuple(node for node in self._reports if node != _SNAPSHOTS)

    def report(self, node: str, uses: Sequence[QuotaUsage]) -> None:
        """Replace a node's report. An empty one forgets the node."""
        before, after = self._reports.pop(node, {}), {use.names: use for use in uses}
        if after:
            self._reports[node] = after
        for names in {**before, **after}:
            if before.get(names) != after.get(names):
                self._change(names, node, after.get(names))

    def report_snapshots(self, uses: Sequence[QuotaUsage]) -> None:
        """Replace what the snapshots of replicas take."""
        self.report(_SNAPSHOTS, uses)

    def kept_bytes(self, names: str) -> int:
        """Return the bytes that are kept under a quota."""
        return self._totals[names].kept_bytes if names in self._totals else 0

    def others(self, node: str) -> Sequence[QuotaUsage]:
        """Return the use of each quota by all nodes but this one."""
        if node not in self._answers:
            own = self._reports.get(node, {})
            found = [total for names, total in self._totals.items() if names not in own]
            shared = (self._users[names].items() for names in own)
            found += together([use for name, use in uses if name != node] for uses in shared)
            self._answers[node] = found
        return self._answers[node]

    def _change(self, names: str, node: str, use: QuotaUsage | None) -> None:
        self._answers.clear()
        users = self._users.setdefault(names, {})
        if use is None:
            del users[node]
        else:
            users[node] = use
        if not users:
            del self._users[names], self._totals[names]
        else:
            uses = list(users.values())
            (self._totals[names],) = uses if len(uses) == 1 else together([uses])
