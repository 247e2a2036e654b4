"""Stores that earlier versions wrote open whole, and go on. ``write_store.py`` made them with those versions."""

import json
import tarfile
from pathlib import Path

import pytest
from tests.compatibility.stores.contents import contents_of
from tests.integration.cluster_kit import dev_cluster

import woodpecker as wp
from woodpecker.base.host.ports import free_port
from woodpecker.streaming import Standalone
from woodpecker.tools.repair.report import Findings
from woodpecker.tools.repair.store import plan_repair

HERE = Path(__file__).parent
RELEASES = sorted(path.name.removesuffix(".tar.xz") for path in HERE.glob("*.tar.xz"))


@pytest.fixture(params=RELEASES)
def written(request, tmp_path):
    with tarfile.open(HERE / f"{request.param}.tar.xz") as archive:
        archive.extractall(tmp_path, filter="fully_trusted")
    return tmp_path


def expected(written, part):
    return json.loads((written / "contents.json").read_text())[part]


async def test_a_directory_store_opens_whole_and_goes_on(written):
    url = f"file://{written}/local/store"
    before = expected(written, "local")
    logs = {name: facts for name, facts in before.items() if not name.startswith("channel ")}
    channels = {name: facts for name, facts in before.items() if name.startswith("channel ")}
    async with wp.connect(url, read_only=True) as client:
        assert await contents_of(client) == logs
        assert (await plan_repair(client.environment)).findings == Findings()
    async with wp.connect(url) as client:
        assert await contents_of(client, channels=True) == channels
        for name in logs.keys() - {"ended"}:
            async with await (log := await client.open_log(name)).open_writer() as writer:
                assert await writer.append(b"goes on") == logs[name]["tail"]
        report = await client.run_background()
        assert not report.errors
        for name in logs:
            log = await client.open_log(name)
            assert (await log.verify()).next_seq == await log.tail()
        imported = await client.import_log("imported", str(written / "local" / "moved.export"))
        assert imported.entries == logs["moved"]["entries"]


async def test_a_subscription_goes_on_where_it_was(written):
    async with (
        wp.connect(f"file://{written}/local/store") as client,
        Standalone(client) as service,
        service.connect() as streaming,
    ):
        channel = await streaming.open_channel("orders")
        async with channel.subscribe("mailer") as subscription:
            assert (await anext(subscription)).payload.startswith(b"12 ")
        async with channel.producer("importer") as producer:
            place = await producer.send(b"goes on")
        found = [message.payload async for message in channel.consume(start=place, end="tail")]
        assert found == [b"goes on"]
        with pytest.raises(wp.NotFound):
            await streaming.open_channel("gone")


def move_to_free_ports(layout_file):
    layout = json.loads(layout_file.read_text())
    for node in layout["nodes"]:
        node.update(port=free_port(), http_port=free_port())
    layout_file.write_text(json.dumps(layout))


async def test_a_cluster_of_nodes_opens_whole_and_goes_on(written):
    # The sample names the ports that were free when it was written. Other tests may use them now.
    move_to_free_ports(written / "cluster" / "cluster.json")
    logs = expected(written, "cluster")
    async with dev_cluster(written) as cluster, wp.connect(cluster.url) as client:
        for name, facts in logs.items():
            log = await client.open_log(name)
            async with await log.open_writer() as writer:
                assert await writer.append(b"goes on") == facts["tail"]
        found = await contents_of(client)
        assert {name: facts["tail"] for name, facts in found.items()} == {
            name: facts["tail"] + 1 for name, facts in logs.items()
        }
