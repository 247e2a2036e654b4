"""No limit on a dependency keeps a user from upgrading that dependency, or this package."""

import json
import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.version import Version
from tests.integration.released_kit import ROOT, unpack

RELEASES = [
    "73890b9", "81fc9c8", "27bd2caa", "6b252928", "e1653240", "e1953cc0", "06ecce13", "c91a35ef",
    "b1a14c03", "a67b9443", "5465d469",
]  # fmt: skip


def requirements_of(root):
    """Return what users can install by its extra, which is "" for the base."""
    project = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    groups = {"": project["dependencies"], **project["optional-dependencies"]}
    return {
        extra: [*map(Requirement, texts)]
        for extra, texts in groups.items()
        if not extra.startswith("dev")
    }


def caps_of(root):
    return {
        (extra, one.name): min(
            (
                Version(part.version)
                for part in one.specifier
                if part.operator not in (">=", ">", "!=")
            ),
            default=Version("999!0"),
        )
        for extra, group in requirements_of(root).items()
        for one in group
    }


@pytest.mark.integration
@pytest.mark.parametrize("release", RELEASES)
def test_no_cap_is_lower_than_in_a_release(release, tmp_path):
    unpack(release, tmp_path, "pyproject.toml")
    before = caps_of(tmp_path)
    assert {key: cap for key, cap in caps_of(ROOT).items() if cap < before.get(key, cap)} == {}


def chosen_by_pip(*words):
    argv = sys.executable, "-m", "pip", "install", "-q", "--dry-run", "--ignore-installed"
    report = json.loads(subprocess.check_output([*argv, "--report", "-", *words]))
    return {"{name}=={version}".format(**one["metadata"]) for one in report["install"]}


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_all_extras_install_beside_the_newest_release_of_every_dependency():
    groups = requirements_of(ROOT)
    names = {
        one.name
        for group in groups.values()
        for one in group
        if not one.marker or one.marker.evaluate()
    }
    newest = chosen_by_pip("--no-deps", *names)
    assert len(newest) == len(names)
    assert newest <= chosen_by_pip(f"{ROOT}[{','.join(filter(None, groups))}]", *newest)
