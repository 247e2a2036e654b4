"""The value "small_budget" of the choice "memory"."""

import os
import re

from tests.combinations.day.feature import Feature

VARIABLE, BUDGET_BYTES = "WOODPECKER_TEST_SETTINGS", 256 << 10


class SmallBudget(Feature):
    """The budget is so small that even the day's responses need reservations, and take turns."""

    def prepare(self, day):
        settings = filter(None, (os.environ.get(VARIABLE), f"budget_bytes={BUDGET_BYTES}"))
        day.fixture("monkeypatch").setenv(VARIABLE, ",".join(settings))

    def check(self, day):
        for server in day.service.alive:
            metrics = day.service.page(server, "/metrics").decode()
            budgets = re.findall(r"(?m)^woodpecker_stream_memory_budget_bytes\S* (\S+)", metrics)
            assert budgets
            assert max(map(float, budgets)) <= 2 * BUDGET_BYTES, "at most two workers add up"
