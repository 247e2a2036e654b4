"""Closing a service is of no use while other users of the machine can read its secret, so the commands say so."""

from __future__ import annotations

import os
import stat
import tempfile
from pathlib import Path

import pytest
from tests.unit.cli.kit import Cli
from tests.unit.cli.test_first_steps import served_once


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


@pytest.fixture
def directory():
    """A directory that others can read, as they can what is created in it by default."""
    umask = os.umask(0o022)
    try:
        with tempfile.TemporaryDirectory(dir="/tmp") as name:
            Path(name).chmod(0o755)
            yield Path(name)
    finally:
        os.umask(umask)


def back_up(directory, where, *, has_users=True):
    original = Cli(str(directory / "store"))
    original.ok("log", "create", "l")
    if has_users:
        assert original("user", "add", "ann").exit_code == 0
    return original("backup", where)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("has_users", [True, False])
def test_backup_and_restore_warn_of_a_secret_that_others_can_read(directory, has_users):
    backup = back_up(directory, str(directory / "backup"), has_users=has_users)
    (directory / "copy").mkdir()
    restore = Cli(str(directory / "copy"))("restore", str(directory / "backup"))
    assert (backup.exit_code, restore.exit_code) == (0, 0)
    assert (f"chmod o-rwx {directory / 'backup'}`" in backup.stderr) == has_users
    assert (f"chmod o-rwx {directory / 'copy'}`" in restore.stderr) == has_users
    assert mode_of(directory / "copy") == 0o755


@pytest.mark.parametrize(
    ("spell", "has_users", "mode"),
    [(str, True, 0o750), (Path.as_uri, True, 0o750), (str, False, 0o755)],
)
def test_a_restore_creates_a_private_directory_for_a_secret(directory, spell, has_users, mode):
    where, copy = spell(directory / "backup"), directory / "new" / "my copy"
    back_up(directory, where, has_users=has_users)
    restore = Cli(spell(copy))("restore", where)
    assert (restore.exit_code, mode_of(copy), mode_of(copy.parent)) == (0, mode, 0o755)
    assert "chmod" not in restore.stderr


@pytest.mark.deep
def test_a_restore_protects_the_secret_of_a_service_without_users(directory):
    where, copy = str(directory / "backup"), directory / "copy"
    served_once(directory / "store").ok("backup", where)
    Cli(str(copy)).ok("restore", where)
    assert mode_of(copy) == 0o750


def test_a_restore_explains_a_directory_that_it_cannot_create(directory):
    where, file = str(directory / "backup"), directory / "file"
    back_up(directory, where)
    file.touch()
    assert "is not a directory" in Cli(str(file))("restore", where).stderr


def test_a_restore_creates_a_private_directory_for_separate_metadata(directory):
    where, metadata = str(directory / "backup"), directory / "metadata"
    back_up(directory, where)
    restore = Cli(str(directory / "copy"))("--metadata", metadata.as_uri(), "restore", where)
    assert (restore.exit_code, mode_of(metadata)) == (0, 0o750)
    assert "chmod" not in restore.stderr
