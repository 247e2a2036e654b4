"""``woodpecker config explain``."""

import re
from urllib.parse import urlsplit, urlunsplit

import typer

from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.output import print_json, print_table, warn
from woodpecker.cli.common.session import Session
from woodpecker.config import Value


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Show the settings and where they come from.")
    group.callback()(_group)  # keeps "explain" a command of its own while it is the only one
    group.command("explain")(explain)
    app.add_typer(group, name="config")


def _group() -> None:
    return


def explain(ctx: typer.Context) -> None:
    """Print each setting with its value, source, unit, default and range."""
    session: Session = ctx.obj
    for setting, chosen in session.config:
        if setting.bounds == "on, off" and chosen.value not in ("on", "off"):
            text = f"{chosen.source}: {setting.name}={chosen.value!r}: must be on or off"
            warn(f"{text}, or a server will not start")
    rows = [
        {
            "name": setting.name,
            "value": _without_secrets(setting.name, chosen.value),
            "source": chosen.source,
            "unit": setting.unit,
            "default": setting.default,
            "bounds": setting.bounds,
            "variable": setting.variable,
            "text": setting.text,
        }
        for setting, chosen in session.config
    ]
    if session.is_json:
        print_json(rows)
        return
    columns = ("name", "value", "source", "unit", "default", "bounds")
    print_table(columns, [[row[column] for column in columns] for row in rows])
    print(
        f"\nConfiguration file: {session.config.file or 'none'}. `woodpecker docs cli` "
        "explains where it is looked for."
    )


def _without_secrets(name: str, value: Value) -> Value:
    """A URL may carry keys in its query, and a password before '@'."""
    if name == "schema_registry" and isinstance(value, str):
        from woodpecker.tables.schemas.registry import without_login

        return without_login(value)
    if name == "streaming.oauth_proxy" and isinstance(value, str):
        return re.sub("^([a-z]+://)?.*@", r"\1", value)
    if name == "streaming.oauth_issuers" and isinstance(value, str):
        return re.sub(r'("proxy"\s*:\s*"([a-z]+://)?)([^"\\]|\\.)*@', r"\1", value)
    if not isinstance(value, str) or "://" not in value:
        return value
    parts = urlsplit(value)
    host = parts.netloc.rpartition("@")[2]
    names = "&".join(f"{pair.partition('=')[0]}=..." for pair in parts.query.split("&") if pair)
    return urlunsplit((parts.scheme, host, parts.path, names, ""))
