"""A member or a journal refuses the used ``--dir`` of another store, and creates nothing [C471]."""

import asyncio
import subprocess

import pytest
from tests.kit.servers.logstore import LogStoreNode
from tests.kit.servers.member import MemberNode
from tests.processes import clean_env

import woodpecker as wp
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.formats.journal import Kind
from woodpecker.log.journal.disk_files import DirectoryDisk
from woodpecker.log.journal.node import Node
from woodpecker.log.journal.settings import MIN_FILE_BYTES, NodeSettings
from woodpecker.server.roles.journal_owner import check_owner


async def run_journal(directory, *kinds):
    """Open and close a journal, and put records of these kinds about a log into it."""
    settings = NodeSettings(node="n1", file_bytes=MIN_FILE_BYTES)
    node = await Node.open(DirectoryDisk(directory), SystemRuntime(), settings=settings)
    for kind in kinds:
        node.journal.put(kind, log_id="ab" * 16, segment_id=1, block=0)
    await node.close()


@pytest.mark.parametrize("kind", [Kind.FLOOR, Kind.END])
async def test_only_an_empty_journal_that_is_not_running_may_move(tmp_path, kind, caplog):
    directory = tmp_path / "journal"
    arguments = directory, str(tmp_path / "new"), SystemRuntime()
    await run_journal(directory)
    await check_owner(*arguments)
    assert "The journal is empty" in caplog.text
    held = DirectoryDisk(directory)
    with pytest.raises(wp.InvalidRequest, match="correct --store"):
        await check_owner(*arguments)
    await held.close()
    await run_journal(directory, kind)
    with pytest.raises(wp.InvalidRequest, match="correct --store"):
        await check_owner(*arguments)


@pytest.mark.parametrize("kind", [MemberNode, pytest.param(LogStoreNode, marks=pytest.mark.slow)])
async def test_a_directory_serves_only_its_own_store(tmp_path, kind):
    def node(store):
        return kind("n1", tmp_path, store=str(tmp_path / store))

    async def serve():
        running = node("right")
        try:
            await running.start()
        finally:
            await running.stop()
        await run_journal(running.disk, Kind.FLOOR)

    async def refusal(store):
        options = {"env": clean_env(), "capture_output": True, "text": True, "timeout": 30}
        ended = await asyncio.to_thread(subprocess.run, node(store).argv, **options)
        assert ended.returncode == 3, ended.stderr
        return ended.stderr

    await serve()
    # Earlier versions did not write this file.
    (node("right").disk / "store-id").unlink()
    assert "there is no store at" in await refusal("mistyped")
    assert not (tmp_path / "mistyped").exists()

    await serve()
    async with wp.connect(tmp_path / "other") as other:
        assert "belongs to store" in await refusal("other")
        records = await other.environment.catalog.store.list("")
        assert [one.key for one in records if "n1" in one.key or "stream" in one.key] == []
