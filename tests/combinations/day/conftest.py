"""The fixture that makes a day of a case."""

import os
from contextlib import ExitStack

import pytest
from tests.processes import clean_env

pytest.register_assert_rewrite(
    *(
        f"tests.combinations.day.{name}"
        for name in (
            "access",
            "clients",
            "expiry",
            "lake",
            "merged_calls",
            "positions",
            "scenario",
            "services",
            "stores",
            "topics",
        )
    )
)

from tests.combinations.day.scenario import Day  # noqa: E402  its assertions are rewritten when it is imported

from woodpecker.testing.servers.seaweed import SeaweedServer  # noqa: E402  as above


@pytest.fixture
def day(case, tmp_path, request, monkeypatch):
    """Servers and commands inherit this process's environment, so it is set here."""
    environment = clean_env(
        AWS_ACCESS_KEY_ID=SeaweedServer.ACCESS_KEY,
        AWS_SECRET_ACCESS_KEY=SeaweedServer.SECRET_KEY,
        XDG_CONFIG_HOME=str(tmp_path / "home"),
        XDG_DATA_HOME=str(tmp_path / "home"),
        WOODPECKER_LOGSTORE_JOURNAL_FILE_BYTES=str(16 << 20),
    )
    for name in os.environ.keys() - environment.keys():
        monkeypatch.delenv(name)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    with ExitStack() as cleanup:
        yield Day(case, tmp_path, cleanup, request.getfixturevalue)
