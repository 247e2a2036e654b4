"""Input that is far too large or too deep is refused before it has all been read."""

import pytest
from tests.unit.cli.kit import Cli
from typer.testing import CliRunner

from woodpecker.cli.common.documents import DEEPEST, Documents
from woodpecker.cli.main import app
from woodpecker.errors import InvalidRequest


@pytest.mark.parametrize("head", [b"[", b"\xef\xbb\xbf  [", b"{\n"])
def test_brackets_are_refused_at_the_first_level_that_is_too_deep(head: bytes) -> None:
    documents = Documents()
    # The elements of an array are the documents, so its own bracket does not count.
    assert documents.cut(head + b"[" * (DEEPEST - head.count(b"{"))) == []
    with pytest.raises(InvalidRequest, match="line 1: it is nested more than 500 levels"):
        documents.cut(b"[")


@pytest.mark.parametrize("setting", ["KEY_FILE", "SECRET_FILE", "TLS_CA"])
def test_a_setting_that_names_a_huge_file(setting: str, tmp_path, monkeypatch) -> None:
    with (large := tmp_path / "large").open("wb") as file:
        file.truncate(64 << 20)
    monkeypatch.setenv(f"WOODPECKER_{setting}", str(large))
    monkeypatch.setenv("WOODPECKER_STREAMING_ADDRESS", "127.0.0.1:1")
    assert f"{setting.lower()}={large} is larger than" in Cli(None).fails(3, "channel", "list")


def test_a_huge_list_of_names() -> None:
    done = CliRunner().invoke(app, ["channel", "create", "-"], input=bytes(17 << 20))
    assert done.exit_code == 3 and "the list of names is larger than 16 MiB" in done.stderr
