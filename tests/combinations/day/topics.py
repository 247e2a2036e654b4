"""The values of the choice "topic"."""

import pytest
from tests.combinations.day.clients.base import Refused
from tests.combinations.day.feature import Feature

TOPIC = "shop.orders"
# A plain topic beside it, which nothing that is done to the first one may change.
NEIGHBOUR = "shop.returns"


class Topic(Feature):
    """How a topic is created. Each client's ``create`` reads these attributes."""

    own_log = False
    is_archived = False  # whether messages reach the archive within the day
    mode = None
    compaction_lag_ms = 0  # the topic is compacted if this is set

    def __init__(self, *, partitions=1, retention_s=None):
        super().__init__()
        self.partitions = partitions
        self.retention_s = retention_s

    def check(self, day):
        assert day.client.describe(TOPIC) == (self.partitions, self.retention_s)


class OwnLog(Topic):
    own_log = True

    def configure(self, day):
        self._shared = {log["pchannel"] for log in day.shell.json("assignment", "list")}

    def check(self, day):
        super().check(day)
        logs = {part["pchannel"] for part in day.shell.json("channel", "describe", TOPIC)["parts"]}
        assert len(logs - self._shared) == self.partitions


class OwnMode(Topic):
    """Mode quorum where the cluster has journals and another mode, and otherwise mode object."""

    def configure(self, day):
        has_journals = len(day.service.servers) == 3
        self.mode = "quorum" if has_journals and day.store.mode != "quorum" else "object"

    def check(self, day):
        super().check(day)
        # A restored store has no journals yet, so it writes to the store until it is told otherwise.
        if day.is_restored:
            day.shell.run("cluster", "mode", "pinned", "--yes")
        found = day.shell.json("channel", "describe", TOPIC)
        pins = {log["pchannel"]: log["mode"] for log in day.shell.json("assignment", "list")}
        assert {found["mode"], *(pins[part["pchannel"]] for part in found["parts"])} == {self.mode}
        _, pinned = day.shell.json("status")["by_mode"]
        assert pinned["modes"] == [self.mode]


class Compacted(Topic):
    """The day repeats its keys and expects every message, so they stay too young to be compacted."""

    compaction_lag_ms = 86_400_000

    def check(self, day):
        super().check(day)
        found = day.shell.json("channel", "describe", TOPIC)
        assert found["compaction"]["min_lag_ms"] == self.compaction_lag_ms
        for number in range(self.partitions):
            with pytest.raises(Refused, match="needs a key"):
                day.shell.run("produce", f"{TOPIC}:{number}", "-m", "no key")
