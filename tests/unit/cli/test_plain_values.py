"""The values that the command line converts itself come out as typer would convert them."""

from __future__ import annotations

import pytest
import typer

from woodpecker.cli.common import plain_values
from woodpecker.cli.main import app

VALUES = [
    None,
    "",
    "text",
    " a b ",
    "0",
    "1",
    "007",
    "65536",
    "9" * 30,
    "-1",
    "1.5",
    "²",
    "é",
    0,
    1,
]
VALUES += [[], (), ["a", "b"], ("a", "é"), ("1",), True]


def commands_below(command):
    yield command
    for each in getattr(command, "commands", {}).values():
        yield from commands_below(each)


def outcome(process, *arguments):
    try:
        return repr(process(*arguments))
    except Exception as error:  # noqa: BLE001  typer's and our own, which must be the same
        return type(error), str(error)


@pytest.mark.deep
def test_every_parameter_converts_plain_values_as_typer_does():
    compared = 0
    for command in commands_below(typer.main.get_command(app)):
        ctx = command.context_class(command)
        for parameter in (each for each in command.get_params(ctx) if each.callback is None):
            for value in VALUES:
                expected = outcome(type(parameter).process_value, parameter, ctx, value)
                assert outcome(parameter.process_value, ctx, value) == expected, parameter.name
            compared += 1
    assert compared > 500


@pytest.mark.parametrize(("version", "is_replaced"), [("0.29", True), ("0.99", False)])
def test_an_unknown_version_of_typer_converts_all_values_itself(version, is_replaced, monkeypatch):
    class Command(plain_values.PlainValues, typer.core.TyperCommand):
        pass

    def greet(name: str):
        pass

    monkeypatch.setattr(plain_values, "TYPER_VERSION", version)
    (small := typer.Typer()).command(cls=Command)(greet)
    command = typer.main.get_command(small)
    name, *_ = command.get_params(command.context_class(command))
    assert ("process_value" in vars(name)) == is_replaced
