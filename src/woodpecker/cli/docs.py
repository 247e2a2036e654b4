"""``woodpecker docs``, which shows the manual of the installed version."""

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
_CHANGELOG_IN_WHEEL = "woodpecker_wal-*.dist-info/extra_metadata/CHANGELOG.md"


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
    directory = next((found for found in DIRECTORIES if (found / "guides").is_dir()), None)
    if directory is None:
        raise NotFound(f"this installation of Woodpecker has no manual at {DIRECTORIES[0]}")
    pages = {path.stem: path for path in sorted(directory.glob("*/*.md"))}
    changelogs = (*_PACKAGE.parent.glob(_CHANGELOG_IN_WHEEL), directory.parent / "CHANGELOG.md")
    if changelog := next(filter(Path.exists, changelogs), None):
        pages["changelog"] = changelog
    if page:
        # Links between the pages name them by their paths.
        name = Path(page).name.lower().removesuffix(".md")
        if name not in pages:
            raise NotFound(f"the manual has no page {page!r}; it has {', '.join(pages)}")
        _print(pages[name].read_text(encoding="utf-8"))
        return
    if session.is_json:
        print_json([_describe(path) for path in pages.values()])
        return
    rows = [(name, _part(path), _headings(path, "#")[0]) for name, path in pages.items()]
    print_table(("page", "part", "title"), rows)
    print(f"\nPrint a page with `woodpecker docs PAGE`. The files are in {directory}")


def _part(path: Path) -> str:
    return "guides" if path.parent.name == "guides" else "reference"


def _describe(path: Path) -> dict[str, str | list[str]]:
    return {"page": path.stem.lower(), "sections": _headings(path, "##"), "path": str(path)}


def _headings(path: Path, level: str) -> list[str]:
    return re.findall(rf"^{level} (.+)$", path.read_text(encoding="utf-8"), re.MULTILINE)


def _print(text: str) -> None:
    """With colours on a terminal; as it is for programs."""
    if not sys.stdout.isatty():
        sys.stdout.write(text)
        return
    from rich.console import Console
    from rich.markdown import Markdown

    Console(file=getattr(sys.stdout, "terminal", sys.stdout)).print(Markdown(text))
