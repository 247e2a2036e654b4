"""Options that only shape a new store are not silently ignored on an existing one."""

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.cli.common import serving
from woodpecker.streaming.standalone import Standalone


@pytest.fixture
def warnings_of(tmp_path, monkeypatch, caplog):
    """Return a function that starts and stops a command's server, and returns its warnings."""
    makers = []
    monkeypatch.setattr(serving, "run_server", lambda make, _say_ready: makers.append(make))

    async def start(*command):
        Cli(str(tmp_path / "store")).ok(*command)
        process = makers.pop()()
        try:
            ready = await process.start()
            if ready.node:
                # Once a channel exists, a new store has its logs.
                async with process.connect(ready.address) as client:
                    await client.create_channel("orders", exist_ok=True)
        finally:
            await process.close()
        return [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]

    return start


@pytest.fixture
async def _one_shared_log(tmp_path):
    async with (
        wp.connect(str(tmp_path / "store")) as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        await client.create_channel("shared")
        await client.create_channel("dedicated", own_log=True)


UP = ("up", "--port", "0", "--http", "127.0.0.1:0", "--kafka", "off")
COORDINATOR = ("coordinator", "serve", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")


@pytest.mark.deep
@pytest.mark.usefixtures("_one_shared_log")
@pytest.mark.parametrize(
    ("command", "option", "advice"),
    [
        (UP, ("--pchannels", "8"), "`woodpecker assignment add 7`"),
        (COORDINATOR, ("--pchannels", "3"), "`woodpecker assignment add 2`"),
        (COORDINATOR, ("--mode", "quorum"), "`woodpecker cluster mode quorum`"),
        (COORDINATOR, ("--mode", "object"), "`woodpecker log alter stream.p0 --mode object`"),
    ],
)
async def test_an_option_that_differs_from_the_store_is_named(warnings_of, command, option, advice):
    [warning] = await warnings_of(*command, *option)
    assert warning.startswith(" ".join(option))
    assert advice in warning


@pytest.mark.usefixtures("_one_shared_log")
async def test_options_that_match_the_store_cause_no_warning(warnings_of):
    assert await warnings_of(*COORDINATOR, "--pchannels", "1", "--mode", "file") == []


async def test_a_new_store_causes_no_warning_and_its_logs_cannot_be_reduced(warnings_of):
    assert await warnings_of(*UP, "--pchannels", "2") == []
    [warning] = await warnings_of(*UP, "--pchannels", "1")
    assert "none can be removed" in warning
