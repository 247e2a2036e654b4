"""The value "full" of the choice "process"."""

import re

from tests.combinations.day.feature import Feature
from tests.combinations.day.topics import TOPIC


class FullProcess(Feature):
    """No request starts at once, so each takes the path that it takes in an overload."""

    def prepare(self, day):
        day.patch("full")

    def check(self, day):
        # A server that has only just started may not have had a request yet.
        day.shell.run("channel", "describe", TOPIC)
        pages = "".join(day.service.page(one, "/metrics").decode() for one in day.service.alive)
        waits = re.findall(
            r'(?m)^woodpecker_stream_turn_waits_total\S*kind="other"\S* (\S+)', pages
        )
        assert sum(map(float, waits)) > 0
