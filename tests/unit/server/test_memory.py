"""Buffers fit into the memory that a container has."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from woodpecker.host.memory import available_bytes
from woodpecker.server.memory import JOURNAL, journal_within, streaming_within
from woodpecker.streaming.settings import DEFAULTS

MIB = 1 << 20


@pytest.mark.parametrize(
    ("groups", "limits"),
    [
        ("0::/\n", {"memory.max": "536870912"}),  # a container, as it sees itself
        ("0::/a.slice/b.service\n", {"a.slice/memory.max": "536870912", "a.slice/b.service/memory.max": "max"}),
        ("4:memory:/docker/1\n0::/\n", {"memory/memory.limit_in_bytes": "536870912"}),
    ],
)  # fmt: skip
def test_the_lowest_limit_counts(tmp_path: Path, groups: str, limits: dict[str, str]) -> None:
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text(groups)
    assert available_bytes(tmp_path) > 512 * MIB
    for name, text in limits.items():
        path = tmp_path / "sys/fs/cgroup" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
    assert available_bytes(tmp_path) == 512 * MIB


def test_all_buffers_of_a_member_take_half_at_most_and_what_was_set_stays() -> None:
    for available in (256 * MIB, 512 * MIB, 64 << 30):
        stream = streaming_within(DEFAULTS, available, 16, has_journal=True)
        journal = journal_within(JOURNAL, available, 16)
        together = stream.tail_bytes + 16 * stream.queue_bytes + sum(journal.values())
        assert together <= available / 2
    assert (stream, journal) == (DEFAULTS, JOURNAL)
    chosen = replace(DEFAULTS, tail_bytes=300 * MIB)
    assert streaming_within(chosen, 256 * MIB, 16, has_journal=True).tail_bytes == 300 * MIB
    assert journal_within({**JOURNAL, "cache_bytes": 0}, 256 * MIB, 16)["cache_bytes"] == 0
