"""docs/reference/channel-life.md: the example of a finish runs as printed."""

from tests.docs import pages
from tests.unit.streaming.replicas.kit import database

from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_the_example(tmp_path, capsys):
    (example,) = pages.blocks("docs/reference/channel-life.md", "python", section="Finishing")
    async with database() as db:
        await pages.run([example], {"client": db.client}, tmp_path)
    assert f"# {capsys.readouterr().out}" in example
