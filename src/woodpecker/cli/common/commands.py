"""Registers commands so that all of them parse their arguments in the same forgiving way.

A ``CommandGroup`` is a ``typer.Typer``. Its commands also accept the global options (``--store``,
``--output`` and so on) after their name, and negative numbers as arguments:

    group = Group(help="Manage the saved positions of a log's readers.")
    group.command("list")(list_cursors)
    app.add_typer(group, name="cursor")
"""

import inspect
import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import takewhile
from pathlib import Path
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup

from woodpecker.base.host.local_paths import local_path
from woodpecker.cli.common.exits import Debug
from woodpecker.cli.common.global_options import GLOBALS
from woodpecker.cli.common.help import help_text, summary
from woodpecker.cli.common.output import warn
from woodpecker.cli.common.unused_options import warn_of_unused
from woodpecker.config.paths import PATHS
from woodpecker.errors import InvalidRequest

_BELOW_ZERO = re.compile(r"-\d")
_NOT_UTF8 = re.compile("[\udc80-\udcff]")  # how Python keeps such bytes of a command line
# Other flags were released with the rule that the last of two opposites wins.
_NEVER_BOTH = {"--compact"}
# Paths and the contents of messages may be any bytes. Everything else is text.
_ANY_BYTES = {
    "file", "directory", "--message", "--entry", "--payload", "--key", "--property", "--template",
    *("--" + name.rpartition(".")[2].replace("_", "-") for name in PATHS),
}  # fmt: skip

DEFAULTS: dict[str, Any] = {"debug": False}  # of the others: None


class Subcommands(TyperGroup):
    """What typer builds from a ``CommandGroup``."""

    def format_help(self, ctx: Any, formatter: Any) -> None:  # noqa: ANN401  click's or typer's own
        """Write the help in our own layout."""
        rows = [(name, summary(command)) for name, command in self.commands.items()]
        formatter.write(help_text(ctx, {"Commands": rows}))


class CommandGroup(typer.Typer):
    """A group of related commands. Without arguments it prints its help."""

    def __init__(self, *, help: str, **settings: Any) -> None:  # noqa: ANN401  as typer.Typer
        settings.setdefault("cls", Subcommands)
        super().__init__(no_args_is_help=True, help=help, rich_markup_mode=None, **settings)

    def command(self, name: str | None = None, **settings: Any) -> Callable[[Any], Any]:  # noqa: ANN401
        """As ``typer.Typer.command``."""
        register = super().command(name, cls=Command, **settings)

        def decorate(function: Callable[..., None]) -> Callable[..., None]:
            register(with_globals(function))
            return function

        return decorate


def with_globals(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command the global options that it has not; they change the session in its context."""
    signature = inspect.signature(command)
    own = dict(signature.parameters)
    takes_context = "ctx" in own
    if not takes_context:
        context = inspect.Parameter("ctx", inspect.Parameter.KEYWORD_ONLY, annotation=typer.Context)
        own = {**own, "ctx": context}
    added = [
        inspect.Parameter(
            name, inspect.Parameter.KEYWORD_ONLY, default=DEFAULTS.get(name), annotation=option
        )
        for name, option in GLOBALS.items()
        if name not in own
    ]

    def wrapper(**values: Any) -> None:  # noqa: ANN401  whatever the command takes
        ctx: typer.Context = values["ctx"]
        given = {parameter.name: values.pop(parameter.name) for parameter in added}
        Debug.on = bool(given.pop("debug", False)) or Debug.on
        if any(value is not None for value in given.values()):
            ctx.obj = ctx.obj.with_flags(given)
        _check_values(ctx, values)
        warn_of_unused(ctx)
        if not takes_context:
            del values["ctx"]
        command(**values)

    parameters = [*own.values(), *added]
    wrapper.__name__, wrapper.__doc__ = command.__name__, command.__doc__
    wrapper.__signature__ = signature.replace(  # type: ignore[attr-defined]
        parameters=sorted(parameters, key=lambda parameter: parameter.kind)
    )
    wrapper.__annotations__ = {p.name: p.annotation for p in parameters}
    return wrapper


def _check_values(ctx: typer.Context, values: Mapping[str, object]) -> None:
    """Refuse values that pass every parser and would fail deep inside. Raises: InvalidRequest."""
    for parameter in ctx.command.params:
        name, given = parameter.opts[0], values.get(parameter.name or "")
        for value in given if isinstance(given, list | tuple) else [given]:
            if isinstance(value, float) and math.isnan(value):
                raise InvalidRequest(f"{name} {value}: must be a number")
            if isinstance(value, str) and name not in _ANY_BYTES and _NOT_UTF8.search(value):
                shown = name if name.startswith("-") else parameter.metavar or name.upper()
                raise InvalidRequest(
                    f"{shown} {value.encode(errors='surrogateescape')!r} is not UTF-8: check the "
                    "encoding of your terminal or script"
                )
            if isinstance(value, Path) or (isinstance(value, str) and name == "file"):
                local_path(value, name if name.startswith("-") else name.upper())


class Command(TyperCommand):
    """A command that parses ``-1`` and ``-5m`` as arguments instead of as unknown options."""

    def format_help(self, ctx: Any, formatter: Any) -> None:  # noqa: ANN401  click's or typer's own
        """Write the help in our own layout."""
        formatter.write(help_text(ctx, {}))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401  click's or typer's own
        """As ever, with arguments below zero where no parser takes them for options."""
        with_value = {
            name
            for parameter in self.params
            if parameter.param_type_name == "option" and not getattr(parameter, "is_flag", False)
            for name in parameter.opts
        }
        if not ctx.resilient_parsing:
            self._warn_of_repeats(args, with_value)
            self._check_opposites(args)
        return super().parse_args(ctx, arguments_last(args, with_value))

    def _check_opposites(self, args: Sequence[str]) -> None:
        """The parser silently keeps the last of ``--x`` and ``--no-x``. Raises: InvalidRequest."""
        words = set(takewhile(lambda arg: arg != "--", args))
        for parameter in self.params:
            both = [*parameter.opts[:1], *parameter.secondary_opts[:1]]
            if both[0] in _NEVER_BOTH and len(words.intersection(both)) == 2:
                raise InvalidRequest(f"{' and '.join(both)} contradict each other: give only one")

    def _warn_of_repeats(self, args: Sequence[str], with_value: set[str]) -> None:
        """The parser silently keeps the last value of an option that takes only one."""
        pairs: list[tuple[str, str]] = []
        words = iter(args)
        for word in takewhile(lambda arg: arg != "--", words):
            name, equals, value = word.partition("=")
            if name in with_value:
                pairs.append((name, value if equals else next(words, "")))
        for parameter in self.params:
            values = {value for name, value in pairs if name in parameter.opts}
            if len(values) > 1 and not parameter.multiple:
                warn(f"{parameter.opts[0]} is given more than once: only its last value is used")


def arguments_last(args: Sequence[str], with_value: set[str]) -> list[str]:
    """The same command line with everything from the first argument below zero on behind ``--``.

    ``with_value``: options that take the word after them.
    """
    options: list[str] = []
    arguments: list[str] = []
    words = iter(args)
    for word in words:
        if word == "--":
            arguments.extend(words)
        elif word in with_value:
            options += [word, *_next(words)]
        elif _BELOW_ZERO.match(word) or (arguments and not word.startswith("-")):
            arguments.append(word)
        else:
            options.append(word)
    return [*options, "--", *arguments] if arguments else list(args)


def _next(words: Iterator[str]) -> list[str]:
    word = next(words, None)
    return [] if word is None else [word]
