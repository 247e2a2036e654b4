"""``bench profile``: a row for each process, in a run too short to say anything about speed."""

import os

import pytest

from woodpecker.bench import profile
from woodpecker.bench.target import open_target


def test_samples_count_for_their_innermost_frame():
    stacks = (
        "run (asyncio/runners.py:118);Pump.run (woodpecker/client/pump.py:7) 2\n"
        "Pump.run (woodpecker/client/pump.py:9) 1\n"
        "Pump.run (woodpecker/client/pump.py:9);write (woodpecker/direct_file.py:1) 1\n"
    )
    assert profile.shares(stacks) == (
        "client 75%, direct_file 25%; of 2 functions: pump.Pump.run 75%, direct_file.write 25%"
    )


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="py-spy needs the right to trace processes")
async def test_each_load_is_sampled_and_everything_is_ended(tmp_path):
    async with open_target(str(tmp_path)) as target:
        rows = await profile.run(target, 1, lambda _: None)
    assert len(rows) == 7
    assert all(row.figures["user_us"] > 0 and "%" in row.note for row in rows)
    assert list(tmp_path.iterdir()) == []
