"""The steps of the release workflow that need neither GitHub nor Docker."""

import os
import shutil
import subprocess
import sys

import pytest
import yaml
from tests.docs.pages import ROOT

from woodpecker import __version__

WORKFLOW = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())


def build(tag, directory, checkout=ROOT):
    """Run the workflow's own line, with another directory for the result."""
    lines = [step.get("run", "") for step in WORKFLOW["jobs"]["package"]["steps"]]
    (line,) = [line for line in lines if line.endswith(" dist")]
    env = os.environ | {"GITHUB_REF_NAME": tag, "PYTHON": sys.executable, "DIST": str(directory)}
    argv = ["bash", "-c", line.removesuffix("dist") + '"$DIST"']
    return subprocess.run(argv, cwd=checkout, env=env, capture_output=True, text=True, check=False)


@pytest.mark.integration
@pytest.mark.parametrize("tag", ["v0.0.1", __version__, f"v{__version__}.1", ""])
def test_a_tag_that_differs_from_the_version_is_refused(tag, tmp_path):
    done = build(tag, tmp_path)
    assert done.returncode == 1
    assert f"needs the tag v{__version__}" in done.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.integration
def test_files_of_an_earlier_build_are_refused(tmp_path):
    (tmp_path / "old.whl").touch()
    done = build(f"v{__version__}", tmp_path)
    assert done.returncode == 1
    assert "is not empty" in done.stderr


@pytest.fixture
def used_checkout(tmp_path_factory):
    """A checkout whose cache has a link that leads back to the source, as Wine's drive Z: does."""
    checkout = tmp_path_factory.mktemp("checkout")
    for name in subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines():
        # Git lists a deleted file until its deletion is staged.
        if (ROOT / name).exists():
            (checkout / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, checkout / name)
    (checkout / ".cache").mkdir()
    (checkout / ".cache/link").symlink_to(checkout / "src")
    return checkout


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_package_is_built_and_checked(used_checkout, tmp_path):
    done = build(f"v{__version__}", tmp_path, used_checkout)
    assert done.returncode == 0, done.stdout + done.stderr
    assert {path.name for path in tmp_path.iterdir()} == {
        f"woodpecker_wal-{__version__}.tar.gz",
        f"woodpecker_wal-{__version__}-py3-none-any.whl",
    }


def test_the_newest_changes_have_a_version_of_their_own():
    """pip keeps an installed package if the one from a git URL has the same version."""
    lines = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").splitlines()
    newest, *older = (line.split()[1] for line in lines if line.startswith("## "))
    assert __version__ == newest and __version__ not in older


def test_the_chart_names_the_image_of_this_version():
    chart = ROOT / "deploy/helm/woodpecker"
    assert f'appVersion: "{__version__}"' in (chart / "Chart.yaml").read_text()
    assert f"image: woodpecker:{__version__}\n" in (chart / "values.yaml").read_text()
