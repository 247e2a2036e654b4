"""A member or a journal refuses the used ``--dir`` of another store, and creates nothing [C471]."""

from __future__ import annotations

import asyncio
import subprocess

import pytest
from tests.processes import clean_env

import woodpecker as wp
from woodpecker.testing.servers.logstore import LogStoreNode
from woodpecker.testing.servers.member import MemberNode


@pytest.mark.parametrize("kind", [MemberNode, pytest.param(LogStoreNode, marks=pytest.mark.slow)])
async def test_a_directory_serves_only_its_own_store(tmp_path, kind):
    def node(store):
        return kind("n1", tmp_path, store=str(tmp_path / store))

    async def serve(store="right", *, writes=False):
        running = node(store)
        try:
            await running.start()
            if writes:
                async with wp.connect(tmp_path / store) as client:
                    log = await client.create_log("a", mode="quorum", replicas=1)
                    async with log.open_writer() as writer:
                        await writer.append(b"x")
        finally:
            await running.stop()

    async def refusal(store):
        options = {"env": clean_env(), "capture_output": True, "text": True, "timeout": 30}
        ended = await asyncio.to_thread(subprocess.run, node(store).argv, **options)
        assert ended.returncode == 3, ended.stderr
        return ended.stderr

    # While the journal is empty, it may move.
    await serve("former")
    await serve(writes=True)
    # Earlier versions did not write this file.
    (node("right").disk / "store-id").unlink()
    assert "there is no store at" in await refusal("mistyped")
    assert not (tmp_path / "mistyped").exists()

    await serve()
    async with wp.connect(tmp_path / "other") as other:
        assert "belongs to store" in await refusal("other")
        records = await other.environment.catalog.store.list("")
        assert [one.key for one in records if "n1" in one.key or "stream" in one.key] == []
