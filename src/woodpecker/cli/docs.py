"""``woodpecker docs``, which shows the manual of the installed version."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Annotated

import typer

import woodpecker
from woodpecker.cli.common.output import print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.errors import NotFound

_PACKAGE = Path(woodpecker.__file__).parent
# pyproject.toml puts docs/ here in a wheel; in a clone the pages lie beside src
DIRECTORIES = (_PACKAGE / "manual", _PACKAGE.parents[1] / "docs")


def add_to(app: typer.Typer) -> None:
    """Register the command of this file."""
    app.command("docs")(docs)


def docs(
    ctx: typer.Context,
    page: Annotated[
        str, typer.Argument(help="The page to print. Without it, the pages are listed.")
    ] = "",
) -> None:
    """Print a page of the manual."""
    session: Session = ctx.obj
    directory = next((found for found in DIRECTORIES if (found / "cli.md").exists()), None)
    if directory is None:
        raise NotFound(f"this installation of Woodpecker has no manual at {DIRECTORIES[0]}")
    pages = {path.stem: path for path in sorted(directory.glob("*.md"))}
    if page:
        if page not in pages:
            raise NotFound(f"the manual has no page {page!r}; it has {', '.join(pages)}")
        _print(pages[page].read_text(encoding="utf-8"))
        return
    rows = [_describe(path) for path in pages.values()]
    if session.is_json:
        print_json(rows)
        return
    print_table(("page", "sections"), [(row["page"], ", ".join(row["sections"])) for row in rows])
    print(f"\nPrint a page with `woodpecker docs PAGE`. The files are in {directory}")


def _describe(path: Path) -> dict[str, str | list[str]]:
    sections = re.findall(r"^## (.+)$", path.read_text(encoding="utf-8"), re.MULTILINE)
    return {"page": path.stem, "sections": sections, "path": str(path)}


def _print(text: str) -> None:
    """With colours on a terminal; as it is for programs."""
    if not sys.stdout.isatty():
        sys.stdout.write(text)
        return
    from rich.console import Console
    from rich.markdown import Markdown

    Console().print(Markdown(text))
