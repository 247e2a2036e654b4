"""``--help`` of every command, on a terminal of 80 columns."""

import re
from importlib import import_module

import pytest
import typer
from typer.testing import CliRunner

from woodpecker.cli import catalog
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.help import summary
from woodpecker.cli.main import app
from woodpecker.config import SETTINGS

ROOT = typer.main.get_command(app)
VARIABLES = {setting.variable for setting in SETTINGS.values()}


def walk(command, path=()):
    yield path, command
    for name, inner in getattr(command, "commands", {}).items():
        yield from walk(inner, (*path, name))


COMMANDS = dict(walk(ROOT))


def help_of(*path):
    done = CliRunner().invoke(app, [*path, "--help"], env={"COLUMNS": "80"}, prog_name="woodpecker")
    assert done.exit_code == 0
    return done.stdout


@pytest.mark.parametrize("path", COMMANDS, ids=" ".join)
def test_help_fits_and_shortens_nothing(path):
    text = help_of(*path)
    assert max(map(len, text.splitlines())) <= 80
    assert not re.search(r"<\w+>|…", text)
    for parameter in COMMANDS[path].params:
        assert set(re.findall(r"WOODPECKER_\w+", parameter.help or "")) <= set(
            re.findall(r"\w+", text)
        )
        if getattr(parameter, "is_flag", False):
            assert re.search(rf"{parameter.opts[0]}(,|  |\n)", text)


@pytest.mark.parametrize("path", COMMANDS, ids=" ".join)
def test_help_is_written_in_sentences(path):
    command = COMMANDS[path]
    assert re.fullmatch(r"[A-Z](?!.*\. ).*\.", summary(command)), "one sentence comes first"
    for parameter in command.params:
        assert re.fullmatch(r".+\.( \[.*\])?", parameter.help or ""), parameter.name


def test_the_longest_variable_is_whole():
    assert max(VARIABLES, key=len) in help_of("up")


def test_commands_are_listed_under_headings():
    assert re.search(r"\nLogs:\n  log +Create.*\n  append ", help_of())


def test_options_show_their_values_and_defaults():
    text = help_of("produce")
    assert text.startswith("Usage: woodpecker produce [OPTIONS] NAME [FILE]\n")
    assert "--format lines|jsonl" in text
    assert "[default: lines]" in " ".join(text.split())
    assert text.index("--transaction") < text.index("Global options:") < text.index("--store URL")


@pytest.mark.parametrize("path", [(), ("channel",)])
def test_a_group_without_a_command_prints_its_help(path):
    done = CliRunner().invoke(app, path, env={"COLUMNS": "80"}, prog_name="woodpecker")
    assert done.stdout.strip() == help_of(*path).strip()


def test_the_catalog_lists_every_command_that_its_modules_register():
    registered = CommandGroup(help="")
    for source in {each.source for section in catalog.SECTIONS.values() for each in section}:
        if isinstance(source, str):
            import_module(f"woodpecker.cli.{source}").add_to(registered)
        else:
            source(registered)
    names = {each.name for each in (*registered.registered_commands, *registered.registered_groups)}
    assert names == set(ROOT.commands)
