"""Plants one bug at a time in a copy of the source, and fails unless CI's tests catch each.

Usage: python -m tests.planted [BUG...]. Only the tests of a bug's area run.
"""

# ruff: noqa: T201  it is a command

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.processes import clean_env
from tests.seeds import ROOT

ARCHIVE = """unit/streaming/codec/test_slices.py unit/streaming/node/test_archive_*.py
unit/streaming/node/test_compaction_passes.py unit/streaming/core/test_joining.py"""
RULES = "unit/streaming/core/test_restoring.py"
REPAIR = f"{RULES} unit/**/test_repair*.py simulation/test_rewind.py simulation/test_old_service.py"
BACKUPS = f"{RULES} unit/tools/backup/test_place*.py property/test_*_histories.py"
TRANSACTIONS = "unit/streaming/core/test_txn_limits.py unit/kafka/test_transaction*.py"
POOLED = "unit/kafka/test_pooled_frames.py unit/log/storage/test_local_large.py"

# Each has its tests, its file, the right code and the wrong one.
BUGS = {
    "join_time": (
        ARCHIVE, "streaming/codec/slices.py", "max(map(_NEWEST, rows)),", "rows[-1].newest_ms,",
    ),
    "join_tombstones": (
        ARCHIVE, "streaming/codec/slices.py",
        "max(slice_.tombstones_us for slice_ in old)", "old[0].tombstones_us",
    ),
    "purge_one_more": (
        ARCHIVE, "streaming/node/archive/purging.py", "delta >= start", "delta > start",
    ),
    "purge_early": (
        ARCHIVE, "streaming/node/archive/purging.py",
        "earlier if is_due and is_durable", "start if is_due",
    ),
    "round_order": (ARCHIVE, "streaming/node/archive/pipeline.py", "await previous\n", "pass\n"),
    "round_retention": (
        ARCHIVE, "streaming/node/archive/rounds.py",
        "channel.limits if channel.is_checked else None", "None",
    ),
    "compact_full_map": (
        ARCHIVE, "streaming/node/archive/compaction.py",
        "self.clean_offset = offset\n", "self.clean_offset = entry.end_offset\n",
    ),
    "compact_crash": (
        ARCHIVE, "streaming/node/archive/compactor.py",
        "min(pending.clean_offset, run[-1].end_offset)", "pending.clean_offset",
    ),
    "buffer_released_early": (POOLED, "base/host/buffer_pool.py", "if _has_views(buffer):", "if False:"),
    "buffer_released_under_a_thread": (
        "unit/log/storage/test_local_large.py", "base/host/buffer_pool.py",
        "if _has_views(buffer):", "if _has_views(buffer) and buffer.asked_bytes < 4 << 20:",
    ),
    "buffer_shows_its_unwritten_part": (
        POOLED, "log/storage/local_large.py", "min(done, end - begin)]", "end - begin]",
    ),
    "repair_reopens_an_ended_log": (
        REPAIR, "tools/repair/rebuilding.py", "ended=register.ended", "ended=manifest.ended",
    ),
    "repair_overlooks_one_lost_entry": (
        REPAIR, "tools/repair/rebuilding.py", "next_seq < known:", "next_seq < known - 1:",
    ),
    "repair_forgets_a_split_that_only_its_child_knows": (
        REPAIR, "streaming/core/backup/repairing.py", " or logs[split.cession.child].is_used", "",
    ),
    "restore_keeps_acks_of_lost_messages": (
        BACKUPS, "streaming/core/backup/restoring.py", " if span[1] < end", "",
    ),
    "backup_overlooks_an_ancestors_object": (
        BACKUPS, "streaming/core/backup/restoring.py", " or name not in copies[store].objects", "",
    ),
    "verify_blames_only_the_newest_backup": (
        BACKUPS, "tools/backup/upkeep.py", "users[chunk] |= 1", "users[chunk] = 1",
    ),
    "late_write_reopens_a_transaction": (
        TRANSACTIONS, "streaming/core/txn/participant.py", "number > closed", "number >= closed",
    ),
    "unfinished_transaction_expires": (
        TRANSACTIONS, "streaming/core/txn/coordinator.py",
        "if not row.is_unfinished:", "if row.phase is not Phase.OPEN:",
    ),
}  # fmt: skip


def first_failure(tree, tests):
    argv, env = [sys.executable, "-m", "pytest", "-qx", *tests], clean_env(PYTHONPATH=f"{tree}/src")
    done = subprocess.run(argv, cwd=tree, env=env, capture_output=True, text=True, check=False)
    assert done.returncode in (0, 1), done.stdout + done.stderr
    return re.search(r"FAILED (.+) \(\w+, \d+ s\)", done.stdout)[1] if done.returncode else None


def catcher_of(tree, bug):
    """Return a test that fails with the bug and passes without it, or None."""
    patterns, file, right, wrong = BUGS[bug]
    tests = [one for pattern in patterns.split() for one in sorted(tree.glob(f"tests/{pattern}"))]
    source = (path := tree / "src/woodpecker" / file).read_text()
    assert source.count(right) == 1, f"the code of {bug} has changed"
    path.write_text(source.replace(right, wrong))
    failure = first_failure(tree, tests)
    path.write_text(source)
    assert not (failure and first_failure(tree, [failure])), f"{failure} fails without {bug} too"
    return failure


def main(bugs):
    if unknown := set(bugs) - BUGS.keys():
        return f"{', '.join(unknown)}: choose among {', '.join(BUGS)}"
    survivors = 0
    with tempfile.TemporaryDirectory() as scratch:
        tree = shutil.copytree(ROOT, Path(scratch, "tree"), ignore=shutil.ignore_patterns(".*"))
        for bug in bugs:
            failure = catcher_of(tree, bug)
            print(f"{bug}: {failure or 'SURVIVES'}", flush=True)
            survivors += not failure
    return bool(survivors)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or list(BUGS)))
