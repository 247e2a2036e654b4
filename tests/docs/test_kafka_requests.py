"""docs/reference/from-kafka.md lists exactly the requests and versions that the server supports."""

import re
from pathlib import Path

from woodpecker.kafka.wire.apis import APIS

PAGE = Path(__file__).parents[2] / "docs/reference/from-kafka.md"
HEAD = "| For | Requests and their versions |\n|---|---|\n"


def span(first, last):
    return str(first) if last == first else f"{first}-{last}"


def versions_in(cell):
    return dict(re.findall(r"(\w+) ([\d-]+)", cell))


def test_the_table_of_requests_is_that_of_the_code():
    rows = PAGE.read_text().split(HEAD)[1].split("\n\n")[0].splitlines()
    listed = [pair for row in rows for pair in versions_in(row.split(" | ")[1]).items()]
    assert sorted(listed) == sorted((api.name, span(api.first, api.last)) for api in APIS.values())
