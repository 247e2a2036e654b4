"""Large objects on real file systems, which the tests mount: with room, and until they are full."""

import os
import shutil
import subprocess
from itertools import count

import pytest
from tests import large_objects
from tests.large_objects import check, key_of, store_at, write

from woodpecker.base.host.filesystems import file_system_of
from woodpecker.errors import Unavailable

# Each script mounts a file system on the directory `mount`.
LAYERS = """
mkdir layers; {} layers; cd layers; mkdir lower upper work
mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work ../mount
"""
EXT4 = "mkfs.ext4 -q -m0 image 60m; mount -o loop image"
MOUNTS = {
    "ext4": f"{EXT4} mount",
    # This mode refuses O_DIRECT, or quietly ignores it.
    "ext4 with data=journal": f"{EXT4} -o data=journal mount",
    # XFS has a least size, so most of it is taken.
    "xfs": "truncate -s 300m image; mkfs.xfs -q image; mount -o loop image mount; "
    "fallocate -l 165m mount/of-others",
    "tmpfs": "mount -t tmpfs -o size=50m tmpfs mount",
    "overlay on ext4": LAYERS.format(EXT4),
    "overlay on tmpfs": LAYERS.format("mount -t tmpfs -o size=50m tmpfs"),
}


@pytest.fixture(params=MOUNTS)
def disk(request, tmp_path):
    if os.geteuid() != 0:
        pytest.skip("needs root, to mount file systems: run the tests as root")
    if request.param == "xfs" and shutil.which("mkfs.xfs") is None:
        pytest.skip("needs mkfs.xfs: apt install xfsprogs")
    (path := tmp_path / "mount").mkdir()
    try:
        subprocess.run(["sh", "-ec", MOUNTS[request.param]], cwd=tmp_path, check=True)
        assert file_system_of(path) == request.param.split()[0]
        yield path
    finally:
        for mounted in filter(os.path.ismount, (path, tmp_path / "layers")):
            subprocess.run(["umount", "--lazy", mounted], check=True)
        (tmp_path / "image").unlink(missing_ok=True)


async def test_every_byte_comes_back_and_a_full_disk_leaves_no_part(disk):
    await large_objects.exercise(disk)
    async with store_at(disk) as store:
        written, refused = await check(store, ()), []
        for number in count(10):
            try:
                await write(store, number)
                written.append(number)
            except Unavailable as error:
                assert "nothing was written: free space" in str(error)  # noqa: PT017 in a loop
                refused.append(number)
            if len(refused) == len(large_objects.WAYS):
                break
        assert sorted(await check(store, written)) == sorted(written)
        assert len(os.listdir(disk / "large")) == len(written)
        await store.delete([key_of(number) for number in written[1:]])
        await write(store, refused[0])
        await check(store, [written[0], refused[0]])
