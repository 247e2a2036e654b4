"""What programs may rely on: public names, flags, settings, JSON fields, HTTP routes and gRPC messages.

``python tests/compatibility/golden/interface.py > tests/compatibility/golden/interface-COMMIT.json`` records the part
of it that the user docs show. ``interface.json`` is the record of commit 3666d85c.
"""

import importlib
import inspect
import json
import pkgutil
import re
import sys
from annotationlib import Format
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs/reference/cli.md"

MODULES = (
    "woodpecker", "woodpecker.blocking", "woodpecker.streaming", "woodpecker.blocking.streaming",
    "woodpecker.errors", "woodpecker.observability.base", "woodpecker.observability.logging",
    "woodpecker.observability.otel", "woodpecker.observability.prometheus",
    "woodpecker.observability.several", "woodpecker.testing.kafka",
)  # fmt: skip


def parameters(function: Any) -> list[list[Any]] | None:
    """Name, kind and whether it may be left out; None: no function of Python's."""
    try:
        found = inspect.signature(function, annotation_format=Format.STRING).parameters.values()
    except TypeError, ValueError:
        return None
    return [
        [one.name, one.kind.name, one.default is not one.empty]
        for one in found
        if one.name not in ("self", "cls")
    ]


def names_of(module: Any) -> list[str]:
    """Its public names."""
    listed = getattr(module, "__all__", None)
    own = [
        name
        for name, value in vars(module).items()
        if not name.startswith("_") and getattr(value, "__module__", "") == module.__name__
    ]
    return sorted(listed or own)


def python() -> dict[str, Any]:
    """By dotted name: parameters of functions, constructors and methods; null for other names."""
    found: dict[str, Any] = {}
    for name in MODULES:
        module = importlib.import_module(name)
        for public in names_of(module):
            value = getattr(module, public)
            if inspect.ismodule(value):
                continue
            found[f"{name}.{public}"] = parameters(value) if callable(value) else None
            if not inspect.isclass(value) or not value.__module__.startswith("woodpecker"):
                continue
            for member in dir(value):
                if not member.startswith("_") and member not in dir(Exception):
                    attribute = getattr(value, member)
                    known = parameters(attribute) if inspect.isroutine(attribute) else None
                    found[f"{name}.{public}.{member}"] = known
    return found


def commands() -> dict[str, list[str]]:
    """By command: its flags."""
    import typer

    from woodpecker.cli.main import app

    found: dict[str, list[str]] = {}

    def walk(command: Any, path: str) -> None:
        found[path] = sorted(
            flag
            for parameter in command.params
            if parameter.param_type_name == "option"
            for flag in (*parameter.opts, *parameter.secondary_opts)
        )
        for name, inner in getattr(command, "commands", {}).items():
            walk(inner, f"{path} {name}")

    walk(typer.main.get_command(app), "woodpecker")
    return found


def settings() -> list[str]:
    """Names in the file of settings."""
    from woodpecker.config import SETTINGS

    return sorted(SETTINGS)


def documents(page: Path = PAGE) -> dict[str, list[str]]:
    """By command: members of its JSON, as the manual has them."""
    table = page.read_text(encoding="utf-8").partition("\n## JSON\n")[2].partition("\n## ")[0]
    return {
        command: sorted(set(re.findall(r'"(\w+)"', members)))
        for names, members in re.findall(r"^\| (`.+?) \| (.*) \|$", table, re.MULTILINE)
        for command in re.findall(r"`([^`]+)`", names)
    }


def http() -> dict[str, list[str]]:
    """The parameters of each route, and the fields of each type of response."""
    from woodpecker.server.console.routes import document

    api = document()
    routes = {
        f"{method.upper()} {path}": sorted(one["name"] for one in operation.get("parameters", ()))
        for path, operations in api["paths"].items()
        for method, operation in operations.items()
    }
    schemas = api["components"]["schemas"]
    return routes | {name: sorted(schema["properties"]) for name, schema in schemas.items()}


def grpc() -> dict[str, list[str]]:
    """The methods of each service, and the numbered fields of each message and enum."""
    from woodpecker.streaming import v1

    found: dict[str, list[str]] = {}

    def walk(messages: Any, enums: Any) -> None:
        for enum in enums:
            found[enum.full_name] = [f"{value.name} = {value.number}" for value in enum.values]
        for message in messages:
            found[message.full_name] = [f"{one.name} = {one.number}" for one in message.fields]
            walk(message.nested_types, message.enum_types)

    for module in pkgutil.iter_modules(v1.__path__, f"{v1.__name__}."):
        file = importlib.import_module(module.name).DESCRIPTOR
        walk(file.message_types_by_name.values(), file.enum_types_by_name.values())
        for service in file.services_by_name.values():
            found[service.full_name] = [method.name for method in service.methods]
    return found


def interface() -> dict[str, Any]:
    """All of it."""
    return {
        "python": python(), "commands": commands(), "settings": settings(), "documents": documents(),
        "http": http(), "grpc": grpc(),
    }  # fmt: skip


def documented() -> dict[str, Any]:
    """The part that the README, the manual or ``--help`` shows.

    ``--help`` shows all commands and flags, and the manual includes openapi.json and the .proto files.
    """
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    text = "\n".join(one.read_text(encoding="utf-8") for one in pages)
    code = "\n".join(re.findall(r"```.*?```|`[^`\n]+`|^#+ [\w.]+$", text, re.DOTALL | re.MULTILINE))
    words, calls = set(re.findall(r"\w+", code)), set(re.findall(r"(\w+)\(", code))
    found = interface()
    found["python"] = {
        name: signature if name.rpartition(".")[2] in calls else None
        for name, signature in found["python"].items()
        if words.issuperset(name.split("."))
    }
    found["settings"] = [
        name
        for name in found["settings"]
        if name.rpartition(".")[2] in words
        or f"WOODPECKER_{name.replace('.', '_').upper()}" in words
        or f"--{name.rpartition('.')[2].replace('_', '-')}" in str(found["commands"])
    ]
    return found


def _one_entry_per_line(section: Any) -> str:
    if not isinstance(section, dict):
        return json.dumps(section)
    entries = (f"{json.dumps(name)}: {json.dumps(section[name])}" for name in sorted(section))
    return "{\n" + ",\n".join(entries) + "\n}"


if __name__ == "__main__":
    sections = (f'"{name}": {_one_entry_per_line(part)}' for name, part in documented().items())
    sys.stdout.write("{\n" + ",\n".join(sections) + "\n}\n")
