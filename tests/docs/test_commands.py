"""Every command and flag of `woodpecker` that a page names is there."""

import re
import shlex
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import typer
from tests.compatibility.golden.interface import commands, documents
from tests.docs.pages import FENCE, PAGES, ROOT

from woodpecker.cli.main import app

CALL = re.compile(
    r"(?:^|[|&;(] *|[A-Z]=\S* )woodpecker ((?:\\\n|[^\n`;&|)]|\|(?=\w))*)", re.MULTILINE
)
TOP = typer.main.get_command(app)


def _calls(text: str) -> Iterator[str]:
    """What stands behind `woodpecker` in blocks of commands and in code inside of lines."""
    blocks = [block for language, block in FENCE.findall(text) if language in ("", "sh")]
    spans = re.findall(r"`(woodpecker [^`]+)`", FENCE.sub("", text))
    for source in (*blocks, *spans):
        commands = re.sub(r"(^|\s)#.*", "", source)
        yield from (call.replace("\\\n", " ") for call in CALL.findall(commands))


def _faults(call: str) -> Iterator[str]:
    """Of one call; ``a|b`` stands for either."""
    words = shlex.split(call)
    found = [TOP]
    flags = {flag for param in TOP.params for flag in (*param.opts, *param.secondary_opts)}
    flags |= {"--store", "--metadata", "--buffer", "--output", "-o", "--debug", "--help"}
    for word in words:
        if word.startswith("--"):
            known = {
                flag
                for command in found
                for param in command.params
                for flag in (*param.opts, *param.secondary_opts)
            }
            if word.partition("=")[0] not in known | flags:
                yield f"{word} in: woodpecker {call}"
        elif commands := getattr(found[0], "commands", None):  # a group
            names = [name for name in word.split("|") if name in commands]
            if names:
                found = [commands[name] for name in names]
            elif re.fullmatch("[a-z-]+", word):
                yield f"{word} in: woodpecker {call}"


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> Callable[[list[str]], dict[str, Any] | None]:
    """Tells what a command is given for each of its parameters, without running it; None: it is refused."""
    calls: list[dict[str, Any]] = []

    def note(context: typer.Context) -> None:
        given = {**context.find_root().params, "command": context.command_path}
        own = {name: value for name, value in context.params.items() if value is not None}
        calls.append(given | own)

    for command in _commands(TOP):
        monkeypatch.setattr(command, "invoke", note)

    def parse(words: list[str]) -> dict[str, Any] | None:
        TOP.main(words, prog_name="woodpecker", standalone_mode=False)
        return calls.pop() if calls else None

    return parse


def _commands(group: Any) -> Iterator[Any]:
    for command in group.commands.values():
        yield from _commands(command) if hasattr(command, "commands") else (command,)


def _split(words: list[str]) -> tuple[list[str], list[str], list[str]]:
    """Path of the command, its arguments, its options with their values."""
    command, path = TOP, []
    while hasattr(command, "commands"):
        path.append(words[len(path)])
        command = command.commands[path[-1]]
    flags = {
        flag
        for param in command.params
        if getattr(param, "is_flag", False)
        for flag in (*param.opts, *param.secondary_opts)
    }
    arguments, options = [], []
    rest = iter(words[len(path) :])
    for word in rest:
        if re.match("--?[a-z]", word):
            has_value = "=" not in word and word not in flags
            options += [word, next(rest)] if has_value else [word]
        else:
            arguments.append(word)
    return path, arguments, options


def _whole_calls() -> Iterator[list[str]]:
    """Those that can be typed as they stand; text also names commands without their arguments."""
    for page in PAGES:
        for call in _calls(page.read_text(encoding="utf-8")):
            words = shlex.split(re.sub(r"[<>].*", "", call))
            if words and words[0] in TOP.commands and not {"--help", "|"} & set(words):
                yield words


def test_options_stand_on_either_side_of_arguments_and_commands(parsed) -> None:
    count = 0
    own = ["--metadata", "etcd://h:1/p"]
    for words in _whole_calls():
        wanted = parsed([*words, *own])
        if wanted is None:
            continue
        count += 1
        path, arguments, options = _split(words)
        for typed in (
            [*path, *options, *own, *arguments],
            [*path, *arguments, *own, *options],
            [*own, *path, *arguments, *options],
        ):
            assert parsed(typed) == wanted, typed
    assert count > 80


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_commands_and_flags_are_there(page) -> None:
    text = page.read_text(encoding="utf-8")
    assert [fault for call in _calls(text) for fault in _faults(call)] == []


def test_it_reads_many_calls_and_finds_what_is_wrong() -> None:
    calls = [call for page in PAGES for call in _calls(page.read_text(encoding="utf-8"))]
    assert len(calls) > 50
    for wrong in ("log make x", "log create x --linger 5", "red x"):
        assert list(_faults(wrong))


def test_the_page_has_the_json_of_every_command() -> None:
    have, paths = documents(), commands()
    without = {"read", "consume", "subscribe"}  # they print entries and messages
    assert [
        name
        for path in paths
        if (name := path.removeprefix("woodpecker ")) not in {*have, *without, "woodpecker"}
        and name.split()[0] != "bench"
        and f"woodpecker {name} " not in " ".join(paths)  # a group
    ] == []
