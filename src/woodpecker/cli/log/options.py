"""Generates flags for a log's options from the table of bounds in ``log/rules/options.py``."""

import inspect
from collections.abc import Callable
from typing import Annotated

import typer

from woodpecker.cli.common.help import sentence
from woodpecker.cli.common.times import check_unit
from woodpecker.config import bounds_text, parse_option
from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.options import BOUNDS, Bound

# More choices than this do not fit behind the name of a flag.
MOST_CHOICES = 3


def with_log_options(command: Callable[..., None]) -> Callable[..., None]:
    """Give ``command`` a flag per log option; those given arrive as the dict ``options``."""
    signature = inspect.signature(command)
    own = [p for p in signature.parameters.values() if p.name != "options"]
    flags = [
        inspect.Parameter(
            name,
            inspect.Parameter.KEYWORD_ONLY,
            default=None,
            annotation=Annotated[
                str | None,
                typer.Option(metavar=_metavar(bound), help=_help(name, bound)),
            ],
        )
        for name, bound in BOUNDS.items()
    ]

    def wrapper(**values: object) -> None:
        given = {name: values.pop(name, None) for name in BOUNDS}
        options = {n: parse_option(n, value) for n, value in given.items() if value is not None}
        if isinstance(age_s := options.get("retention_age_s"), int):
            check_unit(str(given["retention_age_s"]), age_s)
        command(**values, options=options)

    wrapper.__name__, wrapper.__doc__ = command.__name__, command.__doc__
    wrapper.__signature__ = signature.replace(parameters=[*own, *flags])  # type: ignore[attr-defined]
    wrapper.__annotations__ = {p.name: p.annotation for p in [*own, *flags]}
    return wrapper


def _metavar(bound: Bound) -> str:
    if _has_many_choices(bound):
        return "NAME"
    return "NAME,NAME" if bound.is_list else "|".join(bound.choices) or "N"


def _has_many_choices(bound: Bound) -> bool:
    return len(bound.choices) > MOST_CHOICES


def _help(name: str, bound: Bound) -> str:
    default = getattr(Options(), name)
    shown = {"mode": "chosen by the store"}.get(name, "none" if default is None else str(default))
    limits = "" if bound.choices or bound.is_list else f"range: {bounds_text(bound)}; "
    if _has_many_choices(bound):
        limits = f"choices: {bounds_text(bound)}; "
    return f"{sentence(bound.text)} [{limits}default: {shown}]"
