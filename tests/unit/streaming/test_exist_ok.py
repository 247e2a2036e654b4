"""A creation with ``exist_ok`` accepts only a channel that is as safe as a new one would be."""

import pytest
from tests.unit.kafka.service_kit import service_on

import woodpecker as wp
from woodpecker.streaming import Compaction
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

DAY, YEAR = {"retention_age_s": 86_400}, {"retention_age_s": 365 * 86_400}
SIZE, COMPACT = {"retention_bytes": 1000}, {"compact": True}
BRIEF, LASTING = ({"compact": Compaction(delete_retention_ms=ms)} for ms in (1, 2))
CASES = [
    (DAY, YEAR, "shorter retention"),
    (DAY, SIZE, "shorter retention"),
    (DAY, COMPACT, "shorter retention"),
    (SIZE, YEAR, "lower size limit"),
    (COMPACT, YEAR, "compaction"),
    (BRIEF, LASTING, "tombstones"),
    ({}, {"protected": True}, "no protection"),
    (YEAR, DAY, ""),
    (DAY, {}, ""),
    ({}, YEAR | SIZE | COMPACT, ""),
    (BRIEF, COMPACT, ""),
    (DAY | BRIEF | {"protected": True}, DAY | BRIEF | {"protected": True}, ""),
]


@on_virtual_time
async def test_an_existing_channel_must_keep_as_much_and_be_as_protected():
    async with wp.connect("memory://", runtime=VirtualRuntime(1)) as store, service_on(store) as on:
        for number, (existing, asked, lack) in enumerate(CASES):
            made = await on.native.create_channel(f"c{number}", **existing)
            again = on.native.create_channel(made.name, exist_ok=True, **asked)
            if lack:
                with pytest.raises(wp.AlreadyExists, match=lack):
                    await again
            else:
                assert (await again).vcid == made.vcid
