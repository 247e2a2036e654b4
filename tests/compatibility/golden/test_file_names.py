"""The names that stores and backups use where case is ignored stay readable."""

import pytest

from woodpecker.base.host.file_names import file_for, mark_case, unmark_case


@pytest.mark.parametrize(
    ("name", "stored"), [("Orders", "Orders^ae"), ("payments.EU", "payments.EU^aada")]
)
def test_marked_names(name, stored):
    assert (mark_case(name), unmark_case(stored)) == (stored, name)


def test_the_substitute_name_of_a_log_in_a_backup(tmp_path):
    stored = tmp_path / "^Db,5432^ae.wal"
    stored.touch()
    assert file_for(tmp_path, "Db:5432", ".wal") == stored
