"""Reports a usage error in one line, together with what to type instead."""

import re
import shlex
from collections.abc import Sequence
from difflib import get_close_matches
from typing import Any

import typer

# typer carries click within itself since 0.26, and uses the one installed before
UsageError: type[Exception] = next(
    base for base in typer.BadParameter.__mro__ if base.__name__ == "UsageError"
)
_COMMAND = re.compile(r"No such command '([^']*)'")
# What other tools call our options.
_SYNONYMS = {"--max": "--limit", "--max-messages": "--limit", "--count": "--limit"}


def is_help(error: Exception) -> bool:
    """Whether it is no mistake: a group of commands without one prints its help."""
    return type(error).__name__ == "NoArgsIsHelpError"


def told(error: Any, typed: Sequence[str]) -> str:  # noqa: ANN401  a UsageError
    """What is wrong, and the command to copy. ``typed``: the words after ``woodpecker``."""
    what = _what(error)
    if error.ctx is None:
        return what
    instead = _corrected(error, typed) or _form(error.ctx)
    return f"{what}; type: {instead}" if instead else what


def _what(error: Any) -> str:  # noqa: ANN401
    parameter = getattr(error, "param", None)
    if parameter is None:
        text = error.message
    elif type(error).__name__ == "MissingParameter":
        text = f"missing {_name(parameter)}"
    else:
        text = f"{_name(parameter)}: {error.message}"
    # Newer versions of typer validate with pydantic, which puts this before its messages.
    text = text.replace("Value error, ", "", 1)
    text = " ".join(text.partition(" Did you mean ")[0].split()).rstrip(".")
    return text if text[1:2].isupper() else text[:1].lower() + text[1:]


def _name(parameter: Any) -> str:  # noqa: ANN401
    if parameter.param_type_name == "option":
        return str(max(parameter.opts, key=len))
    return str(parameter.metavar or parameter.name.upper()).strip("[]")


def _corrected(error: Any, typed: Sequence[str]) -> str | None:  # noqa: ANN401
    """The same command line with a mistyped option or command put right; None: nothing is near."""
    wrong = getattr(error, "option_name", None)
    command = error.ctx.command
    given = {word.partition("=")[0] for word in typed}
    known = [
        name
        for parameter in command.params
        if getattr(parameter, "multiple", False) or given.isdisjoint(parameter.opts)
        for name in parameter.opts
    ]
    if wrong is None and (found := _COMMAND.search(error.message)):
        wrong, known = found[1], sorted(command.commands)
    near = _nearest(wrong or "", known)
    if near is None or near == wrong:
        return None
    words = [
        near + word.removeprefix(str(wrong)) if word.partition("=")[0] == wrong else word
        for word in typed
    ]
    return shlex.join(["woodpecker", *words])


def _nearest(wrong: str, known: Sequence[str]) -> str | None:
    if _SYNONYMS.get(wrong) in known:
        return _SYNONYMS[wrong]
    # The dashes that all options share would make unrelated short names look alike.
    by_word = {name.lstrip("-"): name for name in known}
    # What the settings call the LogStore, the flags of a member call its journal.
    near = get_close_matches(wrong.replace("--logstore-", "--journal-").lstrip("-"), by_word, 1)
    return by_word[near[0]] if near and not _is_opposite(wrong, near[0]) else None


def _is_opposite(wrong: str, known: str) -> bool:
    """Whoever types ``undelete`` or ``downgrade`` must not be told to delete or upgrade."""
    return wrong != known and wrong in (f"un{known}", known.replace("up", "down"))


def _form(ctx: Any) -> str:  # noqa: ANN401
    """What the command needs: its arguments and the options that must be given."""
    commands = getattr(ctx.command, "commands", None)
    if commands:
        return f"{ctx.command_path} {'|'.join(sorted(commands))}"
    needed = [
        _name(parameter)
        if parameter.param_type_name == "argument"
        else f"{_name(parameter)} {parameter.metavar or 'VALUE'}"
        for parameter in ctx.command.params
        if parameter.required or parameter.param_type_name == "argument"
    ]
    return " ".join([ctx.command_path, *needed])
