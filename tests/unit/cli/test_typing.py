"""What hands type: options on both sides of a command, numbers below zero, and mistakes."""

import json
from typing import Any

import pytest
import typer
from tests.unit.cli.kit import Cli
from typer.testing import CliRunner

from woodpecker.cli.common.commands import GLOBALS, arguments_last
from woodpecker.cli.main import app

COMMAND = typer.main.get_command(app)


def _commands(group: Any, path: str = "") -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            found |= _commands(command, f"{path}{name} ")
        else:
            found[path + name] = command
    return found


COMMANDS = _commands(COMMAND)


@pytest.mark.deep
@pytest.mark.parametrize("path", COMMANDS)
def test_every_command_takes_the_global_options(path: str) -> None:
    names = {parameter.name for parameter in COMMANDS[path].params}
    assert names >= set(GLOBALS), (
        f"register `{path}` by woodpecker.cli.common.commands.CommandGroup"
    )


def test_options_on_both_sides_of_a_command(cli: Cli) -> None:
    cli.ok("log", "create", "x")
    before = cli.ok("--output", "json", "log", "describe", "x")
    assert cli.ok("log", "describe", "x", "--output", "json") == before
    assert cli.ok("log", "describe", "-o", "json", "x") == before
    run = CliRunner().invoke(app, ["log", "list", "--store", cli.store, "-o", "json"])
    assert json.loads(run.stdout) == [{"name": "x", "service": None}]


def test_numbers_below_zero_are_arguments(cli: Cli, tmp_path: Any) -> None:
    cli.ok("log", "create", "x")
    cli.append("x", b"0\n1\n2\n", tmp_path)
    assert cli.json("cursor", "commit", "x", "c", "-1")["position"] == 2
    done = cli.ok("cursor", "commit", "x", "c", "-2", "--output", "json")
    assert json.loads(done)["position"] == 1


@pytest.mark.parametrize(
    ("typed", "arranged"),
    [
        ("x c -1", "x c -- -1"),
        ("x -1 c --output json", "x --output json -- -1 c"),
        ("x --from -5m", "x --from -5m"),
        ("x --limit 3", "x --limit 3"),
        ("x -- -1 --limit", "x -- -1 --limit"),
        ("x -1 --from", "x --from -- -1"),
    ],
)
def test_arguments_below_zero_go_last(typed: str, arranged: str) -> None:
    with_value = {"--from", "--limit", "--output"}
    assert arguments_last(typed.split(), with_value) == arranged.split()


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        ("log describe x --ouput json", "type: woodpecker log describe x --output json"),
        ("log describe x --ouput=json", "type: woodpecker log describe x --output=json"),
        ("--ouput json log list", "type: woodpecker --output json log list"),
        ("up --store x --logstore-port 7", "type: woodpecker up --store x --journal-port 7"),
        ("log create x --attribute a=b --atribute c=d", "--attribute a=b --attribute c=d"),
        ("consume x --max 1", "type: woodpecker consume x --limit 1"),
        ("read x --max-messages=1", "type: woodpecker read x --limit=1"),
        ("consume x --top 1", "type: woodpecker consume x --to 1"),
        ("consume x --raw", "type: woodpecker consume NAME"),
        ("consume x --group g", "type: woodpecker consume NAME"),
        ("lgo list", "type: woodpecker log list"),
        ("log lits", "type: woodpecker log list"),
        ("cluster downgrade", "|upgrade"),
        ("log undelete x", "|delete|"),
        ("log trim x", "missing --before; type: woodpecker log trim NAME --before SEQ"),
        ("log describe", "missing NAME; type: woodpecker log describe NAME"),
        ("read x --limit many", "--limit: "),
        ("segment show x y", "woodpecker: SEGMENT: "),
        ("read x --format json", "--format: 'json' is not one of"),
        ("log list y", "unexpected extra argument"),
    ],
)
def test_a_mistake_is_one_line_with_what_to_type(typed: str, said: str) -> None:
    run = CliRunner().invoke(app, typed.split(), prog_name="woodpecker")
    assert run.exit_code == 2
    assert run.stderr.startswith("woodpecker: ")
    assert run.stderr.count("\n") == 1
    assert said in run.stderr


def test_a_group_without_a_command_prints_its_help() -> None:
    run = CliRunner().invoke(app, ["log"])
    assert "describe" in run.output
    assert "Traceback" not in run.output


def test_sizes_and_spans_as_options(cli: Cli) -> None:
    flags = ("--retention-age-s", "7d", "--retention-bytes", "1GB", "--segment-max-bytes", "64MiB")
    cli.ok("log", "create", "x", *flags)
    options = cli.json("log", "describe", "x")["options"]
    assert (options["retention_age_s"], options["retention_bytes"]) == (604_800, 10**9)
    assert options["segment_max_bytes"] == 64 << 20
    assert "or a duration such as 90s, 1h30m or 7d" in cli.fails(
        2, "channel", "create", "x", "--retention-age-s", "soon"
    )
