"""This test is not in the folder ``nfs``, because its scenario boots the guest itself."""

import pytest
from tests.faults.kit import play
from tests.faults.nfs.scenarios import LIMIT_S


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.timeout(LIMIT_S + 120)
def test_a_cluster_on_nfs_loses_nothing_and_its_backup_is_whole(tmp_path):
    play("nfs", tmp_path)
