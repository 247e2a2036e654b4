"""Nothing is made by a typo: only commands that create make a store or a log."""

from pathlib import Path

import pytest
from tests.unit.cli.kit import Cli
from typer.testing import CliRunner

import woodpecker as wp
from woodpecker.app.store.urls import as_url
from woodpecker.cli.main import app

WRITING = [
    ("append", "x", __file__),
    ("log", "alter", "x", "--linger-ms", "5"),
    ("log", "trim", "x", "--before", "1", "--yes"),
    ("log", "gc"),
    ("log", "end", "x"),
    ("log", "delete", "x", "--yes"),
    ("log", "recover", "x"),
    ("cursor", "commit", "x", "c", "0"),
    ("cursor", "delete", "x", "c"),
    ("segment", "fence", "x", "--yes"),
]


@pytest.mark.parametrize("exists", [False, True], ids=["no directory", "an empty one"])
@pytest.mark.parametrize("command", WRITING, ids=" ".join)
def test_what_does_not_create_makes_no_store(
    cli: Cli, command: tuple[str, ...], exists: bool
) -> None:
    place = Path(cli.store)
    if exists:
        place.mkdir()
    assert "no Woodpecker store" in cli.fails(4, *command)
    assert place.exists() == exists
    assert not exists or not list(place.iterdir())


@pytest.mark.parametrize("form", ["{}", "'{}'", '"{}"\r', "file:{}", "file://{}\r"])
def test_a_store_named_as_files_of_variables_leave_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    store = tmp_path / "store"
    monkeypatch.setenv("WOODPECKER_STORE", form.format(store))
    assert CliRunner().invoke(app, ["log", "create", "x"]).exit_code == 0
    assert Cli(str(store)).ok("log", "list") == b"x\n"
    assert as_url(form.format(store)) == store.as_uri()


@pytest.mark.parametrize(
    ("value", "said"),
    [
        ("$HOME/wp", "contains $HOME"),
        ("wp/${USER}", "contains ${USER}"),
        ("wp # my store", "looks like a comment"),
        ("127.0.0.1:7300", "is a network address"),
        ("a:7100,b:7100", "is a network address"),
    ],
)
def test_what_was_not_meant_as_a_directory_becomes_none(value: str, said: str) -> None:
    done = CliRunner().invoke(app, ["log", "create", "x"], env={"WOODPECKER_STORE": value})
    assert (done.exit_code, said in done.stderr) == (3, True), done.stderr
    assert not list(Path().iterdir())
    # A store that an earlier version made under this name still opens.
    Cli(Path(value).absolute().as_uri()).ok("log", "create", "x")
    done = CliRunner().invoke(app, ["log", "list"], env={"WOODPECKER_STORE": value})
    assert done.stdout == "x\n"


def test_one_slash_is_as_good_as_two() -> None:
    assert as_url("s3:/bucket/prefix") == "s3://bucket/prefix"
    assert as_url("s3://bucket") == "s3://bucket"
    assert as_url("memory://") == "memory://"
    with pytest.raises(wp.InvalidRequest, match="did you mean 's3'"):
        wp.connect("s4:/bucket")


async def test_a_program_may_say_that_it_makes_none(tmp_path: Path) -> None:
    with pytest.raises(wp.NotFound, match="no Woodpecker store"):
        await wp.connect(tmp_path / "store", create=False).open()
    assert not (tmp_path / "store").exists()
    async with wp.connect(tmp_path / "store"):
        pass
    async with wp.connect(tmp_path / "store", create=False):
        pass


def test_who_takes_a_channel_for_a_log_is_told_what_to_type(cli: Cli) -> None:
    with (
        wp.blocking.connect(cli.store) as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        client.create_channel("mail")
    assert "use `woodpecker produce mail`" in cli.fails(4, "append", "mail", __file__)
    assert "use `woodpecker consume mail`" in cli.fails(4, "read", "mail")
    assert "use `woodpecker channel describe mail`" in cli.fails(4, "log", "describe", "mail")
    assert "'male' does not exist" in cli.fails(4, "append", "male", __file__)


def test_a_short_default_retention_needs_its_unit(tmp_path):
    done = Cli(str(tmp_path))("cluster", "retention", "--age-s", "7")
    assert (done.exit_code, "7d" in done.stderr) == (2, True)
