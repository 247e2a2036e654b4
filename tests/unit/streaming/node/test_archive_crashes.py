"""A rewrite of slices relies on no record that a crash can still take away."""

from tests.unit.streaming.node.kit import VCID, until
from tests.unit.streaming.node.test_archive_compaction import a_topic
from tests.unit.streaming.node.test_archive_joining import SMALL, cut_at, fill
from tests.unit.streaming.node.test_archive_rounds import shared_log

from woodpecker.errors import Unavailable
from woodpecker.streaming.core.archive import purging
from woodpecker.streaming.node.archive.purging import Purges
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_a_purge_goes_only_as_far_as_a_durable_trim(monkeypatch):
    async with shared_log(**SMALL) as (_, member, producing):
        await fill(member, producing)
        monkeypatch.setattr(purging, "patience_ms", lambda *_, **__: 0)
        purges = Purges(member.leader)
        await cut_at(member, 3)
        assert purges.look(VCID, is_inherited=False) is None
        await producing.put(b"follows the trim")
        await cut_at(member, 6)
        assert purges.look(VCID, is_inherited=False) == 3


@on_virtual_time
async def test_a_compaction_that_leaves_only_its_first_record_is_finished_later(monkeypatch):
    replace, lost = ArchiveStore.replace, []

    def only_the_first(store, changes, *more):
        if lost or len(changes) < 2:
            return replace(store, changes, *more)
        replace(store, changes[:1], *more)
        lost.extend(changes[1:])
        raise Unavailable("the leader crashes")

    # Each batch becomes a slice. The second one stays as it is, and so divides the replacements.
    async with a_topic(archive_built_bytes=1, archive_slice_bytes=1) as topic:
        for pair in (b"a", b"old"), (b"b", b"kept"), (b"c", b"old"), (b"a", b"new"), (b"c", None):
            await topic.native(pair)
        monkeypatch.setattr(ArchiveStore, "replace", only_the_first)
        await topic.set_policy(delete_retention_ms=0)
        await until(lambda: lost)
        await topic.native((b"d", b"later"))
        await topic.change_leader()
        assert [value for *_, value in await topic.settled(10)] == [b"kept", b"new", b"later"]
