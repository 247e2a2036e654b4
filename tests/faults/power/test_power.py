"""CI cuts the power under a log, a server, a quorum and large objects. A release runs the rest."""

import pytest
from tests.faults.kit import play
from tests.faults.power.machine import PACKAGES, why_not
from tests.seeds import first_seed
from tests.tiers import in_ci, size

from woodpecker.base.host.programs import require_program

pytestmark = pytest.mark.timeout(1800)


@pytest.fixture
def check(tmp_path):
    def run(line, file_system="ext4"):
        if reason := why_not(file_system):
            pytest.skip(reason)
        play(f"{line} --file-system {file_system}", tmp_path, seed=first_seed())

    return run


CONTROLS = [
    ("unsynced-writes", "ext4"),
    ("log-without-syncs", "ext4"),
    ("server-without-syncs", "ext4"),
    ("unsynced-writes", "xfs"),
    ("log-without-syncs", "xfs"),
    # btrfs never overwrites a block, so it has no overwrite that could be torn.
    ("log-without-syncs", "btrfs"),
]


@pytest.mark.parametrize(("control", "file_system"), in_ci(CONTROLS[:2], CONTROLS))
def test_a_cut_loses_what_was_not_synced(check, control, file_system):
    check(control, file_system)


def test_no_other_file_system_can_be_shut_down(check):
    check("foreign-mounts")


FAILURES = ["unreadable-metadata", "dead-store", "dead-buffer", "dead-journal"]


@pytest.mark.parametrize("scenario", in_ci(FAILURES[:1], [*FAILURES, "silent-predecessor"]))
def test_a_failure_is_explained(check, scenario):
    check(scenario)


IN_CI = [
    ("log", "ext4", 6),
    ("server", "ext4", 4),
    ("quorum", "ext4", 3),
    ("objects", "ext4", 12),
    ("objects", "xfs", 12),
]
CASES = [
    *IN_CI,
    ("log", "xfs", 6),
    ("log", "btrfs", 6),
    ("log --mode object", "ext4", 3),
    ("log --mode object", "xfs", 3),
    ("server", "xfs", 4),
    ("server --heavy", "ext4", 4),
    ("objects", "btrfs", 12),
    ("archive", "ext4", 4),
    ("archive", "xfs", 4),
    ("first-start", "ext4", 4),
    ("first-start", "xfs", 4),
    ("buffer", "ext4", 3),
    ("quorum", "xfs", 2),
    ("split", "ext4", None),
    *(("commands", file_system, None) for file_system in PACKAGES),
]


@pytest.mark.parametrize(("scenario", "file_system", "cuts"), in_ci(IN_CI, CASES))
def test_cuts_lose_nothing(check, scenario, file_system, cuts):
    if scenario in ("buffer", "quorum"):
        require_program("minio")
    # A second cut is followed by another one during the recovery, which takes long on three members.
    few = 1 if (scenario, file_system) == ("quorum", "ext4") else 2
    # Cuts under single objects take a fraction of a second each.
    few = cuts if scenario == "objects" else few
    option = f"--cuts {size(few, full=cuts)}" if cuts else ""
    check(f"power-{scenario} {option}", file_system)
