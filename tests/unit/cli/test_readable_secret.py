"""Closing a service is of no use while other users of the machine can read its secret, so the commands say so."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import pytest
from tests.unit.cli.kit import Cli


@pytest.mark.parametrize(("mode", "is_warned"), [(0o755, True), (0o750, False)])
def test_user_add_warns_of_a_store_that_others_can_read(mode, is_warned):
    # pytest's own directories are closed to others.
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        store = Path(directory) / "my store"
        cli = Cli(str(store))
        cli.ok("log", "create", "l")
        Path(directory).chmod(0o755)
        (store / "metadata.sqlite").chmod(0o644)
        store.chmod(mode)
        done = cli("user", "add", "ann")
    assert done.exit_code == 0
    assert (f"chmod o-rwx '{store}'" in done.stderr) == is_warned
    assert done.stdout.startswith("ann:wpk_")


@pytest.mark.parametrize("has_users", [True, False])
def test_backup_and_restore_warn_of_a_secret_that_others_can_read(has_users):
    umask = os.umask(0o022)
    try:
        with tempfile.TemporaryDirectory(dir="/tmp") as name:
            directory = Path(name)
            directory.chmod(0o755)
            original, copy = Cli(str(directory / "store")), Cli(str(directory / "copy"))
            original.ok("log", "create", "l")
            if has_users:
                assert original("user", "add", "ann").exit_code == 0
            backup = original("backup", str(directory / "backup"))
            restore = copy("restore", str(directory / "backup"))
    finally:
        os.umask(umask)
    assert (backup.exit_code, restore.exit_code) == (0, 0)
    assert (f"chmod o-rwx {directory / 'backup'}`" in backup.stderr) == has_users
    assert (f"chmod o-rwx {directory / 'copy'}`" in restore.stderr) == has_users
