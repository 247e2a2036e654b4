"""Members follow who may do what."""

from woodpecker.log.metadata.memory import MemoryMetadata, MemoryRecords
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.metadata.access import FOLLOW_MS, AccessRecords
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


@on_virtual_time
async def test_a_secret_is_renewed_while_the_old_one_counts() -> None:
    runtime = VirtualRuntime()
    store = MemoryMetadata(runtime, MemoryRecords(), name="m")
    access = AccessRecords(StreamRecords(store, runtime), runtime)
    heard: list[Rules] = []
    await access.start(heard.append)
    (old,) = heard[0].secrets
    await access.renew_secret()
    await runtime.sleep_ms(2 * FOLLOW_MS)
    await access.stop()
    seen = list(dict.fromkeys(rules.secrets for rules in heard))
    (new,) = seen[-1]
    assert new != old
    assert seen == [(old,), (new, old), (new,)]


@on_virtual_time
async def test_a_repeated_start_leaves_no_poll_running_after_the_stop():
    runtime, heard = VirtualRuntime(), []
    store = MemoryMetadata(runtime, MemoryRecords(), name="m")
    access = AccessRecords(StreamRecords(store, runtime), runtime)
    await access.start(heard.append)
    await access.start(heard.append)
    await access.stop()
    heard.clear()
    await runtime.sleep_ms(2 * FOLLOW_MS)
    assert not heard
