"""Programs import these from where they were before ``server`` was."""

from __future__ import annotations

from importlib import import_module

import pytest


@pytest.mark.parametrize(
    ("module", "names"),
    [
        ("woodpecker.log.journal.service", "Ready Service ServiceSettings make_settings"),
        ("woodpecker.log.journal.http", "HttpServer Look Page parse_address"),
        ("woodpecker.app_streaming", "Process ProcessSettings Ready make_settings connect"),
    ],
)
def test_names_stay_where_they_were(module: str, names: str) -> None:
    found = import_module(module)
    assert all(hasattr(found, name) for name in names.split())
    assert not hasattr(found, "nonsense")
