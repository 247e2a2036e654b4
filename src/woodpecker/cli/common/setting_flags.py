"""Generates a command's flags from the table of settings in ``config/table.py``."""

import inspect
from collections.abc import Callable, Sequence
from typing import Annotated

import typer

from woodpecker.cli.common.help import sentence
from woodpecker.config import SETTINGS, Setting


def with_settings(names: Sequence[str]) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Give a command a flag per setting; those given arrive as the dict ``flags``, by setting name."""

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        signature = inspect.signature(command)
        own = [p for p in signature.parameters.values() if p.name != "flags"]
        by_parameter = {name.rpartition(".")[2]: SETTINGS[name] for name in names}
        flags = [_flag(parameter, setting) for parameter, setting in by_parameter.items()]

        def wrapper(**values: object) -> None:
            given = {s.name: values.pop(parameter) for parameter, s in by_parameter.items()}
            command(**values, flags=given)

        wrapper.__name__, wrapper.__doc__ = command.__name__, command.__doc__
        wrapper.__signature__ = signature.replace(parameters=[*own, *flags])  # type: ignore[attr-defined]
        wrapper.__annotations__ = {p.name: p.annotation for p in [*own, *flags]}
        return wrapper

    return decorate


def _flag(parameter: str, setting: Setting) -> inspect.Parameter:
    metavar = "N" if setting.high is not None else setting.bounds or "TEXT"
    extra = [f"env: {setting.variable}"]
    if setting.high is not None:
        extra.append(f"range: {setting.bounds}")
    is_switch = isinstance(setting.default, bool)
    if setting.default is not None and not is_switch:
        extra.append(f"default: {setting.default}")
    text = f"{sentence(setting.text)} [{'; '.join(extra)}]"
    return inspect.Parameter(
        parameter,
        inspect.Parameter.KEYWORD_ONLY,
        default=None,
        annotation=Annotated[
            bool | None, typer.Option(f"--{parameter.replace('_', '-')}", help=text)
        ]
        if is_switch
        else Annotated[str | None, typer.Option(metavar=metavar, help=text)],
    )
