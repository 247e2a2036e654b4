"""etcd is restored from an old snapshot with its own tools, under a log and under three members.

The processes are either killed before the restore, or keep running through it. The revisions are
not bumped, which is the harder case, and the only one that etcd 3.4 offers.
"""

import asyncio
import itertools
import subprocess
import sys
from contextlib import closing

import pytest
from confluent_kafka import TopicPartition
from tests.integration.etcd_kit import PATIENCE_S, a_site
from tests.kit.servers.logstore import LogStoreNode
from tests.processes import clean_env, running

import woodpecker as wp

CASES = list(itertools.product(["object", "quorum"], ["running", "killed"], ["system", "newest"]))
ADVICE = "woodpecker repair"
# It appends each line of its input, and prints the seq or the error.
WRITER = """
import sys
import woodpecker as wp

store, metadata, mode = sys.argv[1:]
with wp.blocking.connect(store, metadata=metadata) as client:
    writer = client.create_log("orders", mode=mode, segment_max_blocks=4).open_writer()
    for line in sys.stdin:
        try:
            print(writer.append(line.strip().encode()), flush=True)
        except wp.WoodpeckerError as error:
            print(error, flush=True)
"""


def append(writer, count, acknowledged):
    """Have the writer append entries, and return its first error, or "" if there is none."""
    for _ in range(count):
        payload = b"entry %d" % len(acknowledged)
        writer.stdin.write(payload + b"\n")
        writer.stdin.flush()
        answer = writer.stdout.readline().decode().strip()
        if not answer.isdigit():
            return answer or "the writer has ended"
        acknowledged.append((int(answer), payload))
    return ""


async def entries_of(client, name):
    return [(one.seq, bytes(one.payload)) async for one in (await client.open_log(name)).read()]


async def append_to(client, name):
    async with (await client.open_log(name)).open_writer() as writer:
        return await writer.append(b"new"), b"new"


async def restore(site, processes):
    killed = site.nodes if processes == "killed" else []
    for node in killed:
        await node.kill()
    await asyncio.to_thread(site.etcd.restore_snapshot, site.directory / "snapshot")
    for node in killed:
        node.spawn()


@pytest.mark.parametrize(
    ("mode", "processes", "release"),
    [pytest.param(*case, marks=[pytest.mark.slow] * (case != CASES[0])) for case in CASES],
)
async def test_a_log(tmp_path, seaweed, mode, processes, release):
    def connect():
        keys = {"access_key_id": seaweed.ACCESS_KEY, "secret_access_key": seaweed.SECRET_KEY}
        return wp.connect(site.store, metadata=site.metadata, background=False, **keys)

    async with a_site(tmp_path, seaweed, release) as site:
        if mode == "quorum":
            await asyncio.gather(*(site.add(LogStoreNode).start() for _ in range(3)))
        argv, acknowledged = [sys.executable, "-c", WRITER, site.store, site.metadata, mode], []
        with running(argv, stdin=subprocess.PIPE, env=clean_env(**site.credentials)) as writer:
            assert not append(writer, 6, acknowledged)
            site.etcd.save_snapshot(tmp_path / "snapshot")
            assert not append(writer, 12, acknowledged)
            async with connect() as client:
                await client.create_log("later", mode=mode)
                later = [await append_to(client, "later")]
                await client.run_background()
            if processes == "killed":
                writer.kill()
            await restore(site, processes)
            await asyncio.gather(*(node.wait_ready() for node in site.nodes))
            if processes == "running":
                # What it still adds to its open segment must survive too.
                assert ADVICE in append(writer, 100, acknowledged)
            async with connect() as client:
                for name, use in itertools.product(["orders", "later"], [entries_of, append_to]):
                    with pytest.raises(wp.Corrupt, match=ADVICE):
                        await use(client, name)
            code, told = await site.run("log", "gc", "orders")
            assert code and ADVICE in told, told

            await site.must("repair", "--yes")
        async with connect() as client:
            for name, wanted in {"orders": acknowledged, "later": later}.items():
                wanted.append(await append_to(client, name))
                await client.run_background()
                assert await entries_of(client, name) == wanted
                assert (await (await client.open_log(name)).verify()).entries == len(wanted)


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "processes", "release"), CASES)
async def test_three_members(tmp_path, seaweed, mode, processes, release):
    def send(*topics):
        for topic in topics:
            rows = site.send(topic, 30)
            assert len(rows) == 30
            acknowledged.extend(rows)

    acknowledged, position = [], TopicPartition("later", 0, 7)
    async with a_site(tmp_path, seaweed, release) as site:
        await site.start_members(3)
        await site.must("cluster", "mode", mode, "--yes")
        site.create("orders")
        send("orders")
        site.etcd.save_snapshot(tmp_path / "snapshot")
        site.create("later")
        send("orders", "later")
        # The logs of this member get new leaders and segments, and it gets a new record.
        await site.nodes[0].stop()
        await site.nodes[0].start()
        send("orders", "later")
        with closing(site.consumer()) as group:
            group.commit(offsets=[position], asynchronous=False)

        await restore(site, processes)
        # A leader may take messages until it notices, and they must survive too.
        acknowledged += site.send("orders", 30, seconds=3)
        await site.until_status_says(ADVICE)
        if processes == "running":
            # The restored record is that of its earlier process, so this member exits.
            async with asyncio.timeout(PATIENCE_S):
                while site.nodes[0].is_running:
                    await asyncio.sleep(0.1)
            assert "another process has taken its name" in site.nodes[0].log_file.read_text()
        await site.until_journals_serve()
        await site.must("repair", "--yes")
        await asyncio.gather(*(node.wait_ready(PATIENCE_S) for node in site.nodes))

        site.create("new")
        send("orders", "later", "new")
        assert len({row[:3] for row in acknowledged}) == len(acknowledged)
        assert min(row[2] for row in acknowledged if row[0] == "new") == 0
        for number in range(3):
            await site.must("log", "gc", f"stream.p{number}")
        site.check_stored(acknowledged)
        with closing(site.consumer()) as group:
            assert group.committed([TopicPartition("later", 0)], PATIENCE_S)[0].offset == 7
