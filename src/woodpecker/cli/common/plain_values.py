"""Converts the simplest values of a command line without typer's help.

Newer versions of typer import pydantic to convert any value, even that of an option which was not
given. That takes a fifth of a short command's time. Whatever is not plainly valid is still left to
typer, which also words the errors.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import typer

# What a repeatable option becomes if it is not given. This module relies on typer's internals, so it
# acts only for these versions, with which ``test_plain_values.py`` has compared it.
ABSENT_LIST = {"0.29": (), "0.31": None}
TYPER_VERSION = typer.__version__.rpartition(".")[0]
NOT_PLAIN = object()
MOST_DIGITS = 18


class PlainValues:
    """A mixin for typer's commands and groups, whose parameters then convert plain values."""

    def get_params(self, ctx: Any) -> list[Any]:  # noqa: ANN401  click's or typer's own
        """Return the command's parameters, including ``--help``."""
        parameters: list[Any] = super().get_params(ctx)  # type: ignore[misc]  # of the command
        for each in parameters:
            if (
                TYPER_VERSION in ABSENT_LIST
                and hasattr(each, "type_descriptor")
                and "process_value" not in vars(each)
            ):
                each.process_value = partial(_process, each, each.process_value)
        return parameters


def _process(parameter: Any, convert: Callable[..., object], ctx: object, value: object) -> object:  # noqa: ANN401  typer's own
    plain = _plain(parameter, value)
    if plain is NOT_PLAIN:
        return convert(ctx, value)
    return plain if parameter.callback is None else parameter.callback(ctx, parameter, plain)


def _plain(parameter: Any, value: object) -> object:  # noqa: ANN401  typer's own
    is_many = parameter.multiple or parameter.nargs == -1
    if value is None and not parameter.required:
        return ABSENT_LIST[TYPER_VERSION] if is_many else None
    kind, info = parameter.type_descriptor.annotation, parameter.type_descriptor.parameter_info
    if info.parser is not None:
        return NOT_PLAIN
    if kind is str and _is_text(value):
        return value
    if kind == list[str] and isinstance(value, list | tuple) and value:
        return list(value) if all(map(_is_text, value)) else NOT_PLAIN
    return _number(value, info.min, info.max) if kind is int else NOT_PLAIN


def _is_text(value: object) -> bool:
    return type(value) is str and value.isascii()


def _number(value: object, least: int | None, most: int | None) -> object:
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) <= MOST_DIGITS:
        value = int(value)
    if type(value) is not int:
        return NOT_PLAIN
    is_within = (least is None or least <= value) and (most is None or value <= most)
    return value if is_within else NOT_PLAIN
