"""`woodpecker ui`: the console on a store without a service, for the one who has its link."""

import json
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.integration.cluster_kit import command
from tests.integration.console.browser_kit import chromium, watched
from tests.processes import COMMAND, clean_env, spawn

from woodpecker.base.host.direct_http import StatusError, open_directly


@pytest.fixture
def link(tmp_path: Path) -> Iterator[str]:
    store = str(tmp_path / "store")
    command("--store", store, "log", "create", "events")
    command("--store", store, "append", "events", stdin=b"started\n<b>stopped</b>\n")
    process = spawn([*COMMAND, "--store", store, "--output", "json", "ui", "--http", "127.0.0.1:0"])
    try:
        assert process.stdout is not None
        yield json.loads(process.stdout.readline())["url"]
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 0
    finally:
        process.kill()
        process.communicate()


@pytest.mark.slow
def test_who_has_the_link_reads_the_logs_and_nobody_else(link: str) -> None:
    address = link.partition("/#")[0]
    with pytest.raises(StatusError) as error:
        open_directly(f"{address}/api/v1/logs", timeout_s=20)
    assert error.value.code == 401
    with chromium() as browser, watched(browser) as page:
        page.goto(link)
        page.get_by_role("link", name="its logs").click()
        page.get_by_role("link", name="events").click()
        page.get_by_role("cell", name="<b>stopped</b>").wait_for()
        page.get_by_role("link", name="Channels").click()
        page.get_by_text("no streaming service runs on").wait_for()


def test_it_listens_to_this_machine_only(tmp_path: Path) -> None:
    done = subprocess.run(
        [*COMMAND, "--store", str(tmp_path), "ui", "--http", "0.0.0.0:0"],
        env=clean_env(), capture_output=True, check=False, timeout=60,
    )  # fmt: skip
    assert done.returncode == 3
    assert b"there is no login" in done.stderr
