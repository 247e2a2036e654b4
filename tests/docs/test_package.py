"""What a user installs: the package with its manual, and nothing for tests in a program that asks for none."""

import json
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from tests.docs.pages import ROOT

pytestmark = pytest.mark.integration


@pytest.mark.slow
def test_a_wheel_holds_the_manual(tmp_path: Path) -> None:
    pytest.importorskip("pip", reason="builds a wheel: python -m ensurepip")
    command = (
        sys.executable,
        "-m",
        "pip",
        "wheel",
        "--quiet",
        "--no-deps",
        "--wheel-dir",
        tmp_path,
    )
    subprocess.run((*command, ROOT), check=True, timeout=200)
    (wheel,) = tmp_path.glob("*.whl")
    names = set(zipfile.ZipFile(wheel).namelist())
    pages = {
        f"woodpecker/manual/{page.parent.name}/{page.name}" for page in ROOT.glob("docs/*/*.md")
    }
    assert pages
    assert pages | {"woodpecker/__init__.py", "woodpecker/py.typed"} <= names
    assert not [name for name in names if name.startswith("woodpecker/manual/") and ".png" in name]
    assert {name.partition("/")[0].partition("-")[0] for name in names} == {
        "woodpecker",
        "woodpecker_wal",
    }
    zipfile.ZipFile(wheel).extractall(site := tmp_path / "site")
    printed = subprocess.check_output(
        [sys.executable, "-m", "woodpecker", "docs", "-o", "json"], cwd=site, text=True
    )
    paths = {page["page"]: Path(page["path"]) for page in json.loads(printed)}
    assert all(path.is_relative_to(site) for path in paths.values())
    assert paths["changelog"].read_bytes() == (ROOT / "CHANGELOG.md").read_bytes()


def test_programs_import_nothing_for_tests() -> None:
    program = (
        "import sys, woodpecker.app.client, woodpecker.blocking, woodpecker.streaming, woodpecker.cli.main;"
        "print([name for name in sys.modules if name.startswith('woodpecker.testing')])"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert done.stdout == "[]\n"
