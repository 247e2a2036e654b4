"""Lays out ``--help`` as plain text.

Typer's own layout imports ``rich``, which doubles the time that ``--help`` takes. It also shortens
long words, such as the names of variables, to fit its columns.
"""

import inspect
import re
import shutil
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from typing import Any

Row = tuple[str, str]
Sections = Mapping[str, Sequence[Row]]

NARROWEST, WIDEST = 50, 100
# A longer term gets a line of its own, so that it does not narrow the text of all others.
LONGEST_TERM = 24
GLOBAL_PANEL = "Global options"
_TYPES = {"int": "N", "integer": "N", "float": "N", "str": "TEXT"}


def help_text(ctx: Any, commands: Sections) -> str:  # noqa: ANN401  click's or typer's own context
    """Return the help of the context's command. ``commands`` lists its subcommands by heading."""
    width = min(max(shutil.get_terminal_size().columns, NARROWEST), WIDEST) - 1
    command = ctx.command
    parameters = [param for param in command.get_params(ctx) if not getattr(param, "hidden", False)]
    arguments = [parameter for parameter in parameters if parameter.param_type_name == "argument"]
    usage = [ctx.command_path, "[OPTIONS]", *map(_argument_usage, arguments)]
    if commands:
        usage.append("COMMAND [ARGS]...")
    blocks = [f"Usage: {' '.join(usage)}", *_paragraphs(command.help, width)]
    blocks += _sections(commands, width)
    blocks += _sections(_parameter_sections(ctx, parameters), width)
    blocks += _paragraphs(command.epilog, width)
    return "\n\n".join(blocks) + "\n"


def summary(command: Any) -> str:  # noqa: ANN401  click's or typer's own command
    """Return the first paragraph of a command's help, on one line."""
    return " ".join((command.help or "").partition("\n\n")[0].split())


def sentence(text: str) -> str:
    """Give the description of a setting a capital letter and a full stop."""
    return f"{text[:1].upper()}{text[1:].removesuffix('.')}."


def _parameter_sections(ctx: Any, parameters: Sequence[Any]) -> Sections:  # noqa: ANN401
    sections: dict[str, list[Row]] = {"Arguments": [], "Options": []}
    for parameter in parameters:
        if parameter.param_type_name == "argument":
            heading, term = "Arguments", _argument_name(parameter)
        else:
            heading, term = _panel(ctx, parameter), _option_term(ctx, parameter)
        sections.setdefault(heading, []).append((term, _explanation(parameter)))
    sections[GLOBAL_PANEL] = sections.pop(GLOBAL_PANEL, [])
    return sections


def _panel(ctx: Any, option: Any) -> str:  # noqa: ANN401
    panel = getattr(option, "rich_help_panel", None)
    return "Options" if ctx.parent is None or not isinstance(panel, str) else panel


def _argument_name(argument: Any) -> str:  # noqa: ANN401
    return str(argument.metavar or argument.name.upper()).strip("[]")


def _argument_usage(argument: Any) -> str:  # noqa: ANN401
    return _argument_name(argument) if argument.required else f"[{_argument_name(argument)}]"


def _option_term(ctx: Any, option: Any) -> str:  # noqa: ANN401
    names = ", ".join([*sorted(option.opts, key=len), *option.secondary_opts])
    if option.is_flag:
        return names
    # Each version of typer has its own way to name a type, but all put it behind the option.
    value = option.metavar or option.get_help_record(ctx)[0].rpartition(" ")[2].strip("<>[]")
    if not option.metavar and "|" not in value:
        value = _TYPES.get(value.lower(), "N" if value.lower() == "range" else value.upper())
    return f"{names} {value}"


def _explanation(parameter: Any) -> str:  # noqa: ANN401
    text, default = parameter.help or "", parameter.default
    if parameter.param_type_name == "option" and parameter.required:
        return f"{text} [required]"
    if isinstance(default, Enum):
        default = default.value
    has_value = isinstance(default, str | int | float) and not isinstance(default, bool)
    if has_value and default != "" and parameter.show_default:
        return f"{text} [default: {default}]"
    return text


def _sections(sections: Sections, width: int) -> Iterator[str]:
    terms = [len(term) for rows in sections.values() for term, _ in rows]
    indent = max((length for length in terms if length <= LONGEST_TERM), default=0) + 4
    for heading, rows in sections.items():
        if rows:
            lines = (line for row in rows for line in _row(*row, indent, width))
            yield "\n".join([f"{heading}:", *lines])


def _row(term: str, text: str, indent: int, width: int) -> list[str]:
    lines = [" " * indent + line for line in _wrapped(text, width - indent)]
    if not lines or len(term) + 4 > indent:
        return [f"  {term}", *lines]
    return [f"  {term}".ljust(indent) + lines[0].lstrip(), *lines[1:]]


def _paragraphs(text: str | None, width: int) -> list[str]:
    """Wrap each paragraph. An indented paragraph is an example, and keeps its lines."""
    return [
        paragraph if paragraph.startswith(" ") else "\n".join(_wrapped(paragraph, width))
        for paragraph in re.split(r"\n\n+", inspect.cleandoc(text or "").replace("``", "`"))
        if paragraph
    ]


def _wrapped(text: str, width: int) -> list[str]:
    words = " ".join(text.split())
    return textwrap.wrap(words, width, break_long_words=False, break_on_hyphens=False)
