"""What is made in a store belongs to whom the store belongs, whoever makes it."""

import os
import stat

import pytest

import woodpecker as wp

OWNER = 65534, 65534


async def use(path, mode: str) -> None:
    async with wp.connect(path) as client:
        log = await client.create_log(f"in-{mode}", mode=mode)
        async with await log.open_writer() as writer:
            await writer.append(b"paid")
        await client.run_background()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to act for another user: run it as root")
async def test_root_leaves_nothing_that_stops_the_owner(tmp_path):
    (tmp_path / "store").mkdir()
    os.chown(tmp_path / "store", *OWNER)
    await use(tmp_path / "store", "file")
    await use(tmp_path / "store", "object")
    found = list((tmp_path / "store").rglob("*"))
    assert len(found) > 10
    assert {(path.stat().st_uid, path.stat().st_gid) for path in found} == {OWNER}


async def test_a_group_that_may_write_may_write_to_all_of_it(tmp_path):
    (tmp_path / "store").mkdir()
    (tmp_path / "store").chmod(0o2775)
    await use(tmp_path / "store", "file")
    await use(tmp_path / "store", "object")
    closed = [
        path for path in (tmp_path / "store").rglob("*") if not path.stat().st_mode & stat.S_IWGRP
    ]
    assert closed == []


@pytest.mark.parametrize("mode", ["file", "object"])
async def test_whoever_finds_a_directory_just_made_fits_it_before_using_it(tmp_path, mode):
    """Its maker comes too late otherwise: a directory with files in it is left alone."""
    tmp_path.chmod(0o2775)
    async with wp.connect(tmp_path, background=False) as client:
        log = await client.create_log("orders", mode=mode)
        async with await log.open_writer() as writer:
            await writer.append(b"paid")
        await log.objects.put("checkpoint", b"state")
        sealed = tmp_path / "objects" / log.log_id / "sealed"
        sealed.mkdir(0o755)
        await client.run_background()
    assert sealed.stat().st_mode & stat.S_IWGRP
