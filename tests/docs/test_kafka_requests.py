"""docs/reference/from-kafka.md lists exactly the requests and versions that the server supports."""

from __future__ import annotations

import re
from pathlib import Path

from woodpecker.kafka.wire.apis import APIS

PAGE = Path(__file__).parents[2] / "docs/reference/from-kafka.md"
HEAD = "| For | Requests and their versions |\n|---|---|\n"
ABSENT_BELOW_3 = {"The consumer protocol", "Transactions", "Share groups"}
REFUSED_BELOW_3 = {"ConsumerGroupHeartbeat", "ShareGroupHeartbeat"}


def span(first, last):
    return "none" if last < first else str(first) if last == first else f"{first}-{last}"


def versions_in(cell):
    return dict(re.findall(r"(\w+) ([\d-]+)", cell))


def test_the_table_of_requests_is_that_of_the_code():
    listed = []
    older = PAGE.with_name("versions.md").read_text().split("some others: ")[1].splitlines()[0]
    for row in PAGE.read_text().split(HEAD)[1].split("\n\n")[0].splitlines():
        purpose, newest = row.strip("| ").split(" | ")
        for name, versions in versions_in(newest).items():
            usual = "none" if purpose in ABSENT_BELOW_3 else versions
            listed.append((name, versions, versions_in(older).get(name, usual)))
    assert sorted(listed) == sorted(
        (
            api.name,
            span(api.first, api.last),
            "none" if api.name in REFUSED_BELOW_3 else span(api.first, api.last_at(2)),
        )
        for api in APIS.values()
    )
