"""Adds the time that each file of tests took to the file that ``FILE_TIMES`` names, as CI asks."""

import os
from collections import Counter

import pytest

SHORTEST_S = 1


class Recorder:
    def __init__(self, path: str) -> None:
        self._path, self._times_s = path, Counter[str]()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._times_s[report.nodeid.partition("::")[0]] += report.duration

    def pytest_sessionfinish(self) -> None:
        times = self._times_s.most_common()
        lines = [f"{spent_s:5.0f} s  {file}\n" for file, spent_s in times if spent_s >= SHORTEST_S]
        rest_s = [spent_s for _, spent_s in times if spent_s < SHORTEST_S]
        lines.append(f"{sum(rest_s):5.0f} s  {len(rest_s)} shorter files\n")
        with open(self._path, "a", encoding="utf-8") as record:
            record.write("".join(lines))


def pytest_configure(config: pytest.Config) -> None:
    # Workers, and tests that start pytest themselves, must not write there too.
    if path := os.environ.pop("FILE_TIMES", ""):
        config.pluginmanager.register(Recorder(path))
