"""Runs the scenarios of this folder: most on ext4 in CI, and the other cases before a release."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.processes import clean_env, running
from tests.seeds import in_ci
from tests.tiers import size

from woodpecker.host.programs import require_program

pytestmark = pytest.mark.timeout(1800)

PACKAGES = {"ext4": "e2fsprogs", "xfs": "xfsprogs", "btrfs": "btrfs-progs"}


def check(scenario, file_system="ext4", cuts=1):
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("cutting the power needs root on Linux: run the tests as root")
    if not all(map(os.path.exists, ("/dev/fuse", "/dev/loop-control"))):
        pytest.skip("cutting the power needs /dev/fuse and loop devices")
    for program, package in ((f"mkfs.{file_system}", PACKAGES[file_system]), ("ip", "iproute2")):
        if shutil.which(program) is None:
            pytest.skip(f"needs {program}: apt install {package}")
    options = [f"--file-system={file_system}", f"--cuts={cuts}"]
    argv = [sys.executable, "-m", "tests.faults.power", scenario, *options]
    root = Path(__file__).parents[3]
    with running(argv, cwd=root, env=clean_env(), stderr=subprocess.STDOUT, text=True) as process:
        output, _ = process.communicate()
    assert process.returncode == 0, output
    print(output)


@pytest.mark.parametrize("control", ["unsynced_writes", "log_without_syncs"])
def test_a_cut_loses_what_was_not_synced(control):
    check(control)


def test_no_other_file_system_can_be_shut_down():
    check("foreign_mounts")


@pytest.mark.parametrize("scenario", ["file_log", "server"])
def test_a_cut_that_tears_writes_loses_nothing(scenario):
    check(scenario)


@pytest.mark.parametrize(
    "scenario", ["unreadable_metadata", "dead_store", "dead_buffer", "dead_journal"]
)
def test_a_failing_disk_is_reported(scenario):
    check(scenario)


def test_a_member_says_what_it_waits_for_after_a_reboot():
    check("silent_predecessor")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("control", "file_system"),
    [
        ("unsynced_writes", "xfs"),
        ("log_without_syncs", "xfs"),
        # btrfs never overwrites a block, so it has no overwrite that could be torn.
        ("log_without_syncs", "btrfs"),
        ("server_without_syncs", "ext4"),
    ],
)
def test_further_controls_hold(control, file_system):
    check(control, file_system)


MANY_CUTS = [
    *(("file_log", file_system, 6) for file_system in PACKAGES),
    *(("commands", file_system, 1) for file_system in PACKAGES),
    ("object_log", "ext4", 3),
    ("object_log", "xfs", 3),
    ("server", "ext4", 4),
    ("server", "xfs", 4),
    ("first_start", "ext4", 4),
    ("first_start", "xfs", 4),
    ("buffer", "ext4", 3),
    ("quorum", "ext4", 3),
    ("quorum", "xfs", 2),
    ("splits", "ext4", 1),
]


@pytest.mark.parametrize(
    ("scenario", "file_system", "cuts"),
    in_ci([one for one in MANY_CUTS if "ext4" in one and "splits" not in one], MANY_CUTS),
)
def test_many_cuts_lose_nothing(scenario, file_system, cuts):
    if scenario in ("buffer", "quorum"):
        require_program("minio")
    # A second cut is followed by another one during the recovery, which takes long on three members.
    few = 1 if scenario == "quorum" else min(cuts, 2)
    check(scenario, file_system, size(few, full=cuts))
