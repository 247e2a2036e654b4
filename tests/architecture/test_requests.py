"""A request is declared once, and no list repeats it."""

import re

from tests.architecture.source import SRC, modules
from tests.kit.requests import MODULES, requests_of

from woodpecker.streaming.requests import Request


def test_every_request_is_declared() -> None:
    defined = {
        kind
        for module in MODULES
        for kind in vars(module).values()
        if isinstance(kind, type) and issubclass(kind, Request)
    }
    assert defined - {Request} == set(requests_of())


def test_a_request_with_a_method_and_a_command_takes_six_source_files() -> None:
    """They hold its class, its protobuf call, its handler, its two methods and its command."""
    texts = {module.path: module.text for module in modules()}
    texts |= {path: path.read_text(encoding="utf-8") for path in SRC.rglob("*.proto")}
    name = re.compile("DeleteReplica|delete_replica")
    naming = [str(path.relative_to(SRC)) for path, text in texts.items() if name.search(text)]
    assert 0 < len(naming) <= 6, naming
