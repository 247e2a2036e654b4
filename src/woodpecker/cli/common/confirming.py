"""Asks before a command destroys something, and refuses where nobody can be asked."""

import sys
from typing import Annotated

import typer

from woodpecker.base.text import visible
from woodpecker.errors import InvalidRequest

Yes = Annotated[
    bool,
    typer.Option("--yes", "-y", help="Do not ask for confirmation. Required without a terminal."),
]


def can_ask() -> bool:
    """Whether somebody would see a question and could answer it."""
    # A script that captures stderr would wait for an answer to a question that nobody sees.
    return all(stream and stream.isatty() for stream in (sys.stdin, sys.stderr))


def confirm(action: str, *, yes: bool) -> None:
    """Return only if the user agrees to ``action``, such as "delete log orders".

    Raises: InvalidRequest: there is no terminal, and ``--yes`` was not given.
    """
    if yes:
        return
    if not can_ask():
        raise InvalidRequest(
            f"nothing was changed, because there is no terminal to ask at: add --yes to {action}"
        )
    typer.confirm(visible(f"{action[0].upper()}{action[1:]}?"), abort=True, err=True)
