"""Each error of the product has a line in the manual: had it an effect, may one retry, what to do."""

import re

import pytest
from tests.docs.pages import ROOT

from woodpecker.cli.common.exits import CODES
from woodpecker.errors import ALL_ERRORS
from woodpecker.streaming.core.refusals import ErrorCode

ROW = re.compile(r"^\| (\d+) \| `(\w+)` \| ([^|]+) \| ([^|]+) \| ([^|]+) \|$", re.MULTILINE)
ERRORS = {error.code: error for error in ALL_ERRORS}


def _text(page: str) -> str:
    return (ROOT / "docs/reference" / page).read_text(encoding="utf-8")


def test_the_page_has_every_error_with_its_exit_code() -> None:
    rows = {code: int(number) for number, code, *_ in ROW.findall(_text("cli.md"))}
    assert rows == CODES
    assert rows.keys() == ERRORS.keys()
    assert len(set(rows.values())) == len(rows)


@pytest.mark.parametrize("row", ROW.findall(_text("cli.md")), ids=lambda row: row[1])
def test_the_page_says_of_retries_what_the_error_says(row: tuple[str, ...]) -> None:
    _, code, effect, retry, _ = row
    assert effect in {"no", "perhaps", "see `outcome`"}
    assert retry in ({"yes"} if ERRORS[code].retryable else {"no", "check first"})


def test_clients_in_other_languages_find_every_class_of_refusals() -> None:
    table = _text("other-languages.md").partition("\n## Refusals\n")[2].partition("\n## ")[0]
    rows = [line.split("|")[1] for line in table.splitlines() if line.startswith("| `")]
    assert sorted(re.findall(r"`(\w+)`", "".join(rows))) == sorted(kind.name for kind in ErrorCode)
