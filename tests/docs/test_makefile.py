"""``make`` works beside a virtual environment of the reader's own, and checks other platforms."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.docs.pages import ROOT
from tests.processes import clean_env

pytestmark = pytest.mark.integration


def _make(directory: Path, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["make", f"PYTHON={sys.executable}", *words],
        cwd=directory, capture_output=True, text=True, check=False, timeout=120,
    )  # fmt: skip


@pytest.mark.slow
def test_an_environment_that_make_did_not_make_is_left_alone(tmp_path: Path) -> None:
    shutil.copy(ROOT / "Makefile", tmp_path)
    mine = tmp_path / ".venv" / "mine"
    mine.parent.mkdir()
    mine.touch()
    done = _make(tmp_path, ".venv-make/.made")
    assert done.returncode == 0, done.stderr
    assert (tmp_path / ".venv-make" / "bin" / "python").exists()
    assert _make(tmp_path, "clean").returncode == 0
    assert list(tmp_path.glob(".venv*")) == [mine.parent]
    assert mine.exists()


def test_an_environment_that_is_named_is_not_overwritten(tmp_path: Path) -> None:
    shutil.copy(ROOT / "Makefile", tmp_path)
    mine = tmp_path / "mine"
    mine.mkdir()
    done = _make(tmp_path, "VENV=mine", "mine/.made")
    assert done.returncode == 2
    assert "VENV=another-directory" in done.stderr
    assert list(mine.iterdir()) == []


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("target", ["lint-macos", "demo-macos", "test-newest-short"])
def test_the_checks_for_other_platforms_pass(target: str) -> None:
    # Other tests run beside this one, and the variables of their pytest are not meant for this one.
    env = {
        name: value
        for name, value in clean_env().items()
        if not name.startswith(("PYTEST", "MAKE"))
    }
    done = subprocess.run(["make", target, "JOBS=1"], cwd=ROOT, env=env, check=False)
    assert done.returncode == 0


def test_the_tests_for_the_newest_dependencies_exist() -> None:
    done = _make(ROOT, "-s", "--eval=paths: ; @echo $(NEAR_DEPENDENCIES)", "paths")
    paths = [word for word in done.stdout.split() if word.startswith("tests/")]
    assert paths, done.stderr
    assert [path for path in paths if not (ROOT / path).exists()] == []
