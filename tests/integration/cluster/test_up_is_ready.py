"""``woodpecker up`` says that it is ready only when it can serve, and otherwise names the cause."""

import json
import shutil
import signal
import subprocess

import pytest
from tests.integration.streaming_kit import up
from tests.processes import clean_env

import woodpecker as wp
from woodpecker.streaming.codec.records import COORDINATOR, COUNTERS


@pytest.fixture
def service(tmp_path):
    service = up(tmp_path)
    service.argv += ["--kafka", "off"]
    yield service
    service.cleanup()


def last_words(service, code):
    done = subprocess.run(
        service.argv, env=clean_env(), capture_output=True, text=True, check=False, timeout=100
    )
    assert (done.returncode, done.stdout) == (code, ""), done.stderr
    return done.stderr.splitlines()[-1]


async def damage(store, key):
    async with wp.connect(store, background=False) as client:
        records = client.environment.catalog.store
        before = await records.get(key)
        await records.put(key, b"damaged", expect=before and before.version)


async def states(service):
    status = json.loads(await service.page("/status"))
    return {log["pchannel"]: log["state"] for log in status["pchannels"]}


@pytest.mark.parametrize(
    ("key", "flags"), [(COORDINATOR.path, []), (COUNTERS.path, ["--advertise", "127.0.0.1"])]
)
async def test_a_store_that_no_coordinator_can_use_ends_the_start(service, tmp_path, key, flags):
    await damage(tmp_path / "store", key)
    service.argv += flags
    assert key in last_words(service, 14)


@pytest.mark.slow
async def test_it_starts_for_as_long_as_any_log_can_be_opened(service, tmp_path):
    service.argv += ["--pchannels", "2"]
    await service.start()
    assert await states(service) == {"p0": "serving", "p1": "serving"}
    await service.kill()

    await damage(tmp_path / "store", "meta/logs/stream.p1")
    await service.start()
    assert (await states(service))["p0"] == "serving"
    assert await service.end(signal.SIGTERM) == 0

    await damage(tmp_path / "store", "meta/logs/stream.p0")
    assert "log stream.p0 cannot be opened" in last_words(service, 13)


@pytest.mark.slow
async def test_a_full_disk_ends_the_start(service, small_disk):
    service.argv[service.argv.index("--store") + 1] = str(small_disk / "store")
    await service.start()
    assert await service.end(signal.SIGTERM) == 0
    # With this file, the server would make room for itself.
    (small_disk / "store/freeing-reserve").unlink(missing_ok=True)
    (small_disk / "filler").write_bytes(bytes(shutil.disk_usage(small_disk).free))
    assert "No space left on device" in last_words(service, 13)
