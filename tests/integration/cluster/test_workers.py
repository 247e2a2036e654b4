"""``up --workers`` with real processes."""

import asyncio
import json
import os
import signal
import socket
from contextlib import suppress
from pathlib import Path

import pytest
from aiokafka import AIOKafkaProducer
from prometheus_client.parser import text_string_to_metric_families
from tests.integration.streaming_kit import Sender, Serving, judge, payloads, run
from tests.kit.servers.certificates import make_certificates

import woodpecker as wp
from woodpecker.streaming import Standalone, connect
from woodpecker.testing.servers.process import free_port

SECOND = "standalone.worker-2"


@pytest.fixture
def up(tmp_path):
    """Makes services on one store and the same ports, and kills them in the end."""
    made, port, kafka = [], free_port(beside=1), free_port(beside=1)

    def make(*flags):
        store = ("--store", str(tmp_path / "store"))
        ports = ("--port", str(port), "--kafka", f"127.0.0.1:{kafka}")
        service = Serving(tmp_path, f"up{len(made)}", *store, "up", *ports, *flags)
        service.address, service.kafka_port = f"127.0.0.1:{port}", kafka
        made.append(service)
        return service

    yield make
    for service in made:
        service.cleanup()


async def until(condition):
    async with asyncio.timeout(40):
        while not await condition():
            await asyncio.sleep(0.05)


async def second(service):
    (worker,) = json.loads(await service.page("/status"))["workers"]
    return worker


async def appends_by_worker(service):
    families = text_string_to_metric_families(await service.page("/metrics"))
    samples = [sample for family in families for sample in family.samples]
    found = [sample for sample in samples if sample.name == "woodpecker_appends_total"]
    return {sample.labels["worker"]: sample.value for sample in found if "worker" in sample.labels}


def is_running(pid):
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


async def status(tmp_path, *flags):
    return await asyncio.to_thread(run, tmp_path / "store", *flags, "status")


async def test_two_workers_share_the_work_and_a_kill_of_either_loses_nothing(up, tmp_path):
    service = up("--workers", "2")
    ready = await service.start()
    assert ready["workers"] == 2
    async with AIOKafkaProducer(bootstrap_servers=ready["kafka"]) as producer:
        for topic in ("a", "b"):
            await producer.send_and_wait(topic, b"")
        before = await appends_by_worker(service)
        await asyncio.gather(*[await producer.send(topic, b"") for topic in "ab" * 50])
        ports = {broker.port for broker in producer.client.cluster.brokers()}
    assert ports == {service.kafka_port, service.kafka_port + 1}
    after = await appends_by_worker(service)
    assert [after[worker] > before[worker] for worker in "12"] == [True, True]
    assert (await status(tmp_path)).startswith("1 member with 2 workers")

    async with connect([service.address]) as client:
        for name in "cd":
            await client.create_channel(name)
    senders = [Sender([service.address], name, name) for name in "cd"]

    async def all_send_more():
        await asyncio.gather(*(sender.more(30) for sender in senders))

    await all_send_more()
    killed = (await second(service))["pid"]
    os.kill(killed, signal.SIGKILL)
    await all_send_more()

    async def is_back():
        worker = await second(service)
        return worker["pid"] != killed and worker.get("ready")

    await until(is_back)
    await all_send_more()

    orphan = (await second(service))["pid"]
    await service.kill()
    await until(lambda: asyncio.to_thread(lambda: not is_running(orphan)))
    await service.start()
    await all_send_more()
    async with connect([service.address]) as client:
        for name, sender in zip("cd", senders, strict=True):
            await sender.stop()
            judge(await payloads(await client.open_channel(name)), sender)
    assert "Traceback" not in service.log


async def test_rebalancing_gives_a_new_worker_half_of_an_existing_channel(up, tmp_path):
    sent = [b"%d" % number for number in range(10, 50)]

    async def send(channel, values):
        async with channel.producer() as producer:
            await asyncio.gather(*(producer.submit(one, key=one) for one in values))

    async def command(*words):
        return await asyncio.to_thread(run, tmp_path / "store", *words)

    async with (
        wp.connect(str(tmp_path / "store")) as store,
        Standalone(store) as alone,
        alone.connect() as client,
    ):
        await client.create_channel("orders", partitions=4)
    service = up("--workers", "2")
    await service.start()
    async with connect([service.address]) as client:
        channel = await client.open_channel("orders")
        await send(channel, sent[:20])
        shown = await command("cluster", "rebalance", "--dry-run")
        assert "Split 2 partitions off log p0" in shown
        assert "add nothing to the bill" in shown
        done = json.loads(await command("--output", "json", "cluster", "rebalance"))
        assert {(one["before"], one["after"]) for one in done["processes"]} == {(4, 2), (0, 2)}
        await send(channel, sent[20:])
        assert sorted(await payloads(channel)) == sent
    assert "nothing to do" in await command("cluster", "rebalance")
    assert "WARNING" not in service.log
    assert "ERROR" not in service.log


@pytest.mark.slow
async def test_a_store_goes_from_one_worker_to_two_and_back(up, tmp_path):
    sent = {}

    async def needs_nothing():
        return json.loads(await status(tmp_path, "--output", "json"))["needs"] == []

    for name, workers in (("a", 1), ("b", 2), ("c", 1)):
        service = up("--workers", str(workers))
        await service.start()
        async with connect([service.address]) as client:
            channel = await client.create_channel(name, partitions=2)
            sent[name] = [b"%d" % number for number in range(10)]
            async with channel.producer() as producer:
                await asyncio.gather(*(producer.submit(one, key=one) for one in sent[name]))
            for each, expected in sent.items():
                assert sorted(await payloads(await client.open_channel(each))) == expected
        if name != "a":
            # The coordinator shows a removed worker until it has read the records again.
            await until(needs_nothing)
            found = json.loads(await status(tmp_path, "--output", "json"))
            held = {member["name"]: member["pchannels"] for member in found["members"]}
            assert held == ({"standalone": 1, SECOND: 1} if workers == 2 else {"standalone": 2})
        pids = [(await second(service))["pid"]] if workers == 2 else []
        assert await service.end(signal.SIGTERM) == 0
        assert not any(map(is_running, pids))
        assert "ERROR" not in service.log


@pytest.mark.slow
async def test_a_member_runs_workers_beside_its_journal(up, tmp_path):
    journal = ("--dir", str(tmp_path / "disk"), "--journal-port", str(free_port()))
    service = up("--workers", "2", "--advertise", "127.0.0.1", *journal)
    await service.start()
    async with connect([service.address]) as client:
        channel = await client.create_channel("orders", partitions=6)
        async with channel.producer() as producer:
            await producer.send(b"paid")
    members = json.loads(await status(tmp_path, "--output", "json"))["members"]
    assert [member["name"] for member in members] == ["member-1", "member-1.worker-2"]
    assert [member["pchannels"] for member in members] == [3, 3]
    assert set(await appends_by_worker(service)) == {"1", "2"}
    assert 'part="journal"' in await service.page("/metrics")
    assert await service.end(signal.SIGTERM) == 0
    assert "ERROR" not in service.log
    await asyncio.to_thread(run, tmp_path / "store", "node", "forget", "member-1")
    assert "worker" not in await asyncio.to_thread(run, tmp_path / "store", "node", "list")


@pytest.mark.slow
async def test_workers_that_cannot_verify_each_other_end_the_start_with_the_reason(up, tmp_path):
    files = make_certificates(tmp_path)
    tls = (
        "--tls-cert",
        str(files.server_certificate_file),
        "--tls-key",
        str(files.server_key_file),
    )
    service = up("--workers", "2", *tls)
    with pytest.raises(AssertionError):
        await service.start()
    assert "worker 2 cannot be reached" in service.log


@pytest.mark.slow
async def test_a_worker_whose_port_is_taken_ends_the_start_with_the_reason(up):
    service = up("--workers", "2")
    with socket.create_server(("127.0.0.1", service.kafka_port + 1)):
        with pytest.raises(AssertionError):
            await service.start()
        assert "worker 2 does not start" in service.log
        assert f"{service.kafka_port + 1}" in service.log
        assert "each worker adds 1 to the ports" in service.log
