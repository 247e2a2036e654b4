"""A day that begins with a single log, which is split while the consumers are partway through it."""

from tests.combinations.day.feature import Feature
from tests.combinations.day.topics import NEIGHBOUR, TOPIC

ONE_LOG = ["--workers", "1", "--pchannels", "1"]


class Rebalanced(Feature):
    def __init__(self):
        super().__init__()
        self._is_split = False

    def provision(self, day):
        for server in day.service.servers:
            server.argv += ONE_LOG

    def disturb(self, day):
        for server in day.service.servers:
            del server.argv[-len(ONE_LOG) :]
        if len(day.service.servers) == 1:
            # A single server gets its second worker by a restart.
            day.service.stop()
            day.service.start()
        plan = day.shell.json("cluster", "rebalance")
        # A topic with its own mode has a second log, which may be just as large as the first.
        self._is_split = len({process["before"] for process in plan["processes"]}) > 1
        assert self._is_split or day.topic.mode, plan

    def check(self, day):
        names = TOPIC, NEIGHBOUR, *day.others
        topics = [day.shell.json("channel", "describe", name) for name in names]
        logs = {part["pchannel"] for topic in topics for part in topic.get("parts") or [topic]}
        assert ("p5000" in logs) == self._is_split, topics
