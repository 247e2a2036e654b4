"""Buffers fit into the memory that a container has."""

from dataclasses import replace
from pathlib import Path

import pytest

from woodpecker.base.host.memory import available_bytes
from woodpecker.server.findings.findings import short_of_memory
from woodpecker.server.memory import (
    JOURNAL,
    journal_within,
    lowered_settings,
    memory_of,
    streaming_within,
)
from woodpecker.streaming.core.archive.key_map import map_bytes
from woodpecker.streaming.core.archive.pacing import most_uploads
from woodpecker.streaming.core.memory import MemoryPart, MemoryReport
from woodpecker.streaming.requests import NodeInfo
from woodpecker.streaming.settings import DEFAULTS

MIB = 1 << 20


@pytest.mark.parametrize(
    ("groups", "limits"),
    [
        ("0::/\n", {"memory.max": "536870912"}),  # a container, as it sees itself
        ("0::/a.slice/b.service\n", {"a.slice/memory.max": "536870912", "a.slice/b.service/memory.max": "max"}),
        ("4:memory:/docker/1\n0::/\n", {"memory/memory.limit_in_bytes": "536870912"}),
        ("0::/a.service\n", {"a.service/memory.max": "max", "a.service/memory.high": "536870912"}),
        ("4:memory:/ecs/task/1\n", {"memory/memory.stat": "cache 0\nhierarchical_memory_limit 536870912\nrss 1"}),
        ("4:cpu,memory:/a\n", {"cpu,memory/a/memory.limit_in_bytes": "536870912"}),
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


@pytest.mark.parametrize(("mib", "workers"), [(256, 1), (512, 1), (2048, 1), (2048, 4), (65536, 1)])
def test_the_budgets_leave_room_and_the_buffers_fit_their_parts(mib: int, workers: int) -> None:
    stream = streaming_within(replace(DEFAULTS, workers=workers), mib * MIB, 16, has_journal=True)
    journal = journal_within(JOURNAL, mib * MIB)
    assert workers * stream.budget_bytes + sum(journal.values()) <= 0.6 * mib * MIB
    assert stream.tail_bytes <= stream.budget_bytes
    assert 16 * stream.queue_bytes <= workers * stream.budget_bytes / 4
    assert most_uploads(stream) * stream.archive_object_bytes <= stream.budget_bytes / 4
    compaction_bytes = map_bytes(stream.compaction_max_keys) + 2 * stream.archive_object_bytes
    assert compaction_bytes <= stream.budget_bytes / 4


def test_two_gibibytes_are_enough_for_the_full_sizes() -> None:
    stream = streaming_within(DEFAULTS, 2048 * MIB, 3, has_journal=True)
    assert stream == replace(DEFAULTS, budget_bytes=stream.budget_bytes)
    assert journal_within(JOURNAL, 2048 * MIB) == JOURNAL


def test_settings_are_upper_bounds() -> None:
    chosen = replace(DEFAULTS, tail_bytes=900 * MIB, memory_bytes=256 * MIB)
    assert memory_of(chosen) == 256 * MIB
    assert streaming_within(chosen, 4096 * MIB, 16, has_journal=True).tail_bytes == 900 * MIB
    assert streaming_within(chosen, 256 * MIB, 16, has_journal=True).tail_bytes < 128 * MIB
    assert journal_within({**JOURNAL, "cache_bytes": 0}, 256 * MIB)["cache_bytes"] == 0


@pytest.mark.parametrize("name", ["memory_bytes", "tail_bytes"])
@pytest.mark.parametrize("mib", [100, 900])
def test_only_a_setting_that_is_lowered_is_named(name: str, mib: int) -> None:
    asked = replace(DEFAULTS, **{name: mib * MIB})
    fitted = streaming_within(asked, 512 * MIB, 3, has_journal=True)
    named = [text.split()[0] for text in lowered_settings(asked, fitted, 512 * MIB)]
    assert named == [f"streaming.{name}"] * (mib > 512)


@pytest.mark.parametrize(("purpose", "count"), [("requests", 1), ("tidying", 0)])
def test_a_member_is_short_of_memory_if_clients_wait(purpose: str, count: int) -> None:
    node = NodeInfo(
        node="n1", incarnation="", address="", zone="", is_alive=True, draining=False, frozen=False,
        pchannels=(), memory=MemoryReport(budget_bytes=9, parts=[MemoryPart(purpose=purpose, waiting=2)]),
    )  # fmt: skip
    said = [need.text.partition(".")[0] for need in short_of_memory([node])]
    assert said == ["Member n1 is short of memory, and 2 clients wait for it"] * count


@pytest.mark.parametrize(("mib", "logs"), [(256, 3), (512, 1), (512, 3), (512, 16), (2048, 9)])
def test_unjoined_slices_take_half_of_what_the_alert_allows(mib: int, logs: int) -> None:
    stream = streaming_within(DEFAULTS, mib * MIB, logs, has_journal=False)
    size_bytes = 1000 * logs * stream.archive_unjoined_slices
    assert stream.budget_bytes / 7 < size_bytes <= stream.budget_bytes / 6
