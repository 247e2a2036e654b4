"""What the operator of an etcd is told before it is full."""

import re

import pytest

from woodpecker.log.metadata.etcd_room import EtcdRoom


@pytest.mark.parametrize(
    ("said", "text"),
    [
        ({}, ""),
        ({"is_full": True}, "refuses writes: compact"),
        ({"used_bytes": 1100 << 20}, "1100 MiB of the quota of 2048 MiB that it has by default"),
        ({"used_bytes": 1100 << 20, "quota_bytes": 8 << 30}, ""),
        ({"used_bytes": 5 << 30, "quota_bytes": 8 << 30}, "of the quota of 8192 MiB, and"),
        ({"revisions": 200_000}, "all its 200,000 revisions.*--auto-compaction-mode=periodic"),
        ({"revisions": 200_000, "is_compacted": True}, ""),
    ],
)
def test_what_is_told(said, text) -> None:
    room = EtcdRoom(
        **{
            "used_bytes": 0, "quota_bytes": 0, "revisions": 1, "is_compacted": False, "is_full": False,
            **said,
        }
    )  # fmt: skip
    assert re.fullmatch(f".*{text}.*" if text else "", room.problem())
