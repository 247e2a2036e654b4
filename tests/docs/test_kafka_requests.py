"""docs/from-kafka.md lists exactly the requests and versions that the server supports."""

from __future__ import annotations

from pathlib import Path

from woodpecker.kafka.wire.apis import APIS

PAGE = Path(__file__).parents[2] / "docs" / "from-kafka.md"
HEAD = "| key | request | versions | below feature level 3 |\n|---|---|---|---|\n"
REFUSED_BELOW_3 = {"ConsumerGroupHeartbeat", "ShareGroupHeartbeat"}


def span(first, last):
    return "none" if last < first else str(first) if last == first else f"{first}-{last}"


def table():
    rows = []
    for key, api in sorted(APIS.items()):
        older = "none" if api.name in REFUSED_BELOW_3 else span(api.first, api.last_at(2))
        newest = span(api.first, api.last)
        rows.append(
            f"| {key} | {api.name} | {newest} | {'the same' if older == newest else older} |"
        )
    return "\n".join(rows)


def test_the_table_of_requests_is_that_of_the_code():
    assert PAGE.read_text().split(HEAD)[1].split("\n\n")[0] == table()
