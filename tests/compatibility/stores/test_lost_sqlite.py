"""The stores that earlier releases wrote lose their SQLite file, or meet other metadata."""

import shutil
import tarfile
from pathlib import Path

import pytest
from tests.unit.cli.kit import Cli

INVALID, CORRUPT = 3, 14


def unpacked(release, part, directory):
    with tarfile.open(Path(__file__).with_name(f"{release}.tar.xz")) as archive:
        archive.extractall(directory, filter="fully_trusted")
    return directory / part / "store"


def without_sqlite(path):
    for file in path.glob("metadata.sqlite*"):
        file.unlink()
    return Cli(str(path))


@pytest.mark.parametrize("sign", ["a segment from journals", "a development cluster"])
def test_logs_without_notes_wait_if_anything_suggests_journals(tmp_path, sign):
    path = unpacked("06ecce13", "cluster" if "segment" in sign else "local", tmp_path)
    shutil.move(tmp_path / "cluster/cluster.json", tmp_path / "local")
    store = without_sqlite(path)
    store.fails(CORRUPT, "repair", "--yes")
    assert "--journals COUNT" in store.fails(CORRUPT, "status")
    assert "3 journals" in store.fails(CORRUPT, "repair", "--yes", "--journals", "3")


def test_an_ordinary_directory_waits_only_for_journals_that_the_operator_names(tmp_path):
    store = without_sqlite(unpacked("06ecce13", "local", tmp_path))
    assert "is closed" not in store("repair").stdout
    assert "is closed" in store("repair", "--journals", "3").stdout


def test_other_metadata_is_refused_while_the_directory_has_its_own(tmp_path):
    store = Cli(str(unpacked("c91a35ef", "local", tmp_path)))
    told = store.fails(INVALID, "--metadata", (tmp_path / "other").as_uri(), "repair", "--yes")
    assert "--new-metadata" in told
