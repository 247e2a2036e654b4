"""A node's directory belongs to the node alone."""

import stat

import pytest

from woodpecker.errors import Unavailable
from woodpecker.log.journal.disk_files import DirectoryDisk


async def test_other_users_of_the_machine_can_read_nothing(tmp_path):
    disk = DirectoryDisk(tmp_path / "node")
    await disk.store("identity", b"x")
    file = await disk.create(1, 4096)
    await file.close()
    await disk.close()
    found = {path.name: stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "node").iterdir()}
    assert len(found) == 3
    assert set(found.values()) == {0o600}
    assert stat.S_IMODE((tmp_path / "node").stat().st_mode) == 0o700


async def test_a_link_is_not_followed(tmp_path):
    other = tmp_path / "other"
    other.write_text("not a lock")
    (tmp_path / "node").mkdir()
    (tmp_path / "node" / "lock").symlink_to(other)
    with pytest.raises(Unavailable, match="lock"):
        DirectoryDisk(tmp_path / "node")
    assert other.read_text() == "not a lock"
