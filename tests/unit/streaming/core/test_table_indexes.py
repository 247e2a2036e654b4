"""The lookups that avoid scanning a table give the same answers as a scan."""

import random

from woodpecker.streaming.core.batch_meta import BatchMeta, StreamColumn
from woodpecker.streaming.core.groups.records import Committed, Group, changes, committed
from woodpecker.streaming.core.tables.base import PerChannelTable
from woodpecker.streaming.core.tables.participants import OpenTxnTable
from woodpecker.streaming.core.txn.records import TxnOffsets


def test_the_keys_of_a_channel_follow_every_change_and_copies_are_independent():
    chance, table = random.Random(1), PerChannelTable()
    for step in range(500):
        vcid = chance.randrange(4)
        key = vcid, chance.choice("abc")
        if step % 50 == 0:
            original, table = table, table.copy()
            original.drop_channel(vcid)
            assert all(channel != vcid for channel, _ in original)
        if key in table and chance.random() < 0.5:
            table.remove(key)
        else:
            table.put(key, step)
        assert table.keys_of(vcid) == [one for one in table if one[0] == vcid]
    assert table.checkpoint("rows") == {"rows": table}


def test_commits_keep_one_offset_for_each_partition_in_order():
    chance, group, expected = random.Random(1), Group(), {}
    for tick in range(200):
        offsets = {
            chance.randrange(30): Committed(
                offset=chance.randrange(3), leader_epoch=-1, metadata=""
            )
            for _ in range(4)
        }
        assert set(changes(group, offsets, tick)) == offsets.items() - expected.items()
        group = committed(group, offsets.items(), tick)
        expected |= offsets
        assert group.offsets == tuple(sorted(expected.items()))


def test_open_transactions_follow_every_change_and_copies_are_independent():
    chance, table, expected = random.Random(1), OpenTxnTable(), {}
    for seq in range(1000):
        vcid, producer = chance.randrange(3), chance.randrange(5)
        write = TxnOffsets(
            group="", transactional_id="t", producer=producer, epoch=0, number=seq, offsets=()
        )
        if seq % 50 == 0:
            original, table = table, table.copy()
            original.close(vcid, producer)
        elif seq % 37 == 0:
            # The deletion of a channel removes its row directly.
            table.pop(vcid, None)
            expected = {key: one for key, one in expected.items() if key[0] != vcid}
        elif chance.random() < 0.5:
            table.add_write(vcid, BatchMeta(seq, 1, seq, StreamColumn(1, 0, 0, write)), write)
            expected.setdefault((vcid, producer), seq)
        else:
            closed = table.close(vcid, producer)
            assert (closed and closed.seq) == expected.pop((vcid, producer), None)
        found = table.of(vcid, producer)
        assert (found and found.seq) == expected.get((vcid, producer))
        seqs = [one for key, one in expected.items() if key[0] == vcid]
        assert [txn.seq for txn in table.get(vcid, ())] == seqs
        assert all(table.values())
    assert table.checkpoint("rows") == {"rows": table}
