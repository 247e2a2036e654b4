"""No member serves a store that a restore has filled only in part [C229]."""

import pytest
from tests.unit.kafka.service_kit import a_store, service_on
from tests.unit.tools.backup.kit import back_up, send

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.streaming.codec import records
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup


@pytest.mark.usefixtures("no_threads")
@on_virtual_time
async def test_a_store_whose_restore_has_failed_is_not_served(tmp_path):
    async with a_store() as store, service_on(store) as service:
        await send(await service.native.create_channel("t", own_log=True), [1])
        await back_up(store, tmp_path)
    max((tmp_path / "logs").iterdir()).write_bytes(b"damaged")
    async with a_store() as copy:
        with pytest.raises(wp.Corrupt, match=r"these partitions are empty: t.*--accept-loss"):
            await backup.restore(copy, tmp_path, lambda *_: None)
        with pytest.raises(wp.InvalidRequest, match="restore into this store has not finished"):
            async with service_on(copy):
                pass


def test_no_record_of_backups_is_the_folder_of_another():
    """Directories and some S3 servers cannot have both ``a`` and ``a/b``."""
    paths = [keys.LAST_BACKUP, records.CUT.path, records.RESTORE.path]
    assert not [(a, b) for a in paths for b in paths if b.startswith(f"{a}/")]
