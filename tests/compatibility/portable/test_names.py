"""Names that a file system may confuse stay apart."""

import woodpecker as wp
from woodpecker.tools.backup import back_up, restore

NAMES = ["Orders", "orders", "ORDERS", "db:5432", "nul"]


async def write_logs(client):
    for name in NAMES:
        async with await (await client.create_log(name)).open_writer() as writer:
            await writer.append(name.encode())


async def check_logs(client, names):
    assert list(await client.list_logs()) == sorted(names)
    for name in names:
        log = await client.open_log(name)
        assert [entry.payload async for entry in log.read()] == [name.encode()]


async def test_each_log_has_its_own_file_in_a_backup(tmp_path):
    async with wp.connect("memory://") as client, wp.connect("memory://") as copy:
        await write_logs(client)
        await back_up(client, tmp_path / "backup", print)
        assert len(list((tmp_path / "backup/logs").glob("*.wal"))) == len(NAMES)
        await restore(copy, tmp_path / "backup", print)
        await check_logs(copy, NAMES)
