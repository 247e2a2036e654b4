"""CI runs every model, every postponed test, and each case that ``tests/README.md`` lists."""

import re
import subprocess
import sys

import pytest
from tests import cpu_times, tiers
from tests.processes import clean_env
from tests.seeds import ROOT

pytestmark = pytest.mark.integration

TESTS = ROOT / "tests"


def collected(*words):
    argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", *words]
    lines = subprocess.check_output(argv, cwd=ROOT, env=clean_env(), text=True).splitlines()
    return {line for line in lines if "::" in line}


def tiers_of(target):
    recipe = re.search(rf"^{target}: \$.*\n\t(.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)
    return re.findall(r"--tier (\w+)", recipe[1])


def test_ci_imports_every_file_with_postponed_tests():
    script = (ROOT / ".ci/run").read_text()
    assert {"fast", "long"} <= set(re.search(r"STEPS=\((.*)\)", script)[1].split())
    assert "step_long() { make test-long; }" in script
    assert tiers_of("test") + tiers_of("test-long") == tiers.TIERS[:-1]
    files = [*(ROOT / name for name in cpu_times.recorded()), *TESTS.glob("architecture/test_*.py")]
    assert all(tiers.is_imported(file, ["deep"]) for file in files if file.exists())


def test_a_postponed_test_runs_in_the_deep_tier_and_when_its_path_is_named():
    folder = "tests/unit/log/formats"
    unnamed = "-o", f"testpaths={folder}"
    named, fast = collected("--tier=fast", folder), collected("--tier=fast", *unnamed)
    assert fast < named
    assert named - fast == named & collected("--tier=deep", *unnamed)


def test_every_promise_has_its_cases_in_ci():
    rows = re.findall(r"^\| .* \| (.*) \|$", (TESTS / "README.md").read_text(), re.MULTILINE)
    listed = [re.findall("`(.+?)`", row) for row in rows if row != "Case"]
    assert listed and all(listed)
    cases = {f"tests/{case}" for row in listed for case in row}
    cases |= {f"tests/models/{file.name}" for file in TESTS.glob("models/test_*.py")}

    argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-o", "addopts="]
    argv += sorted({case.partition("::")[0] for case in cases})
    tests = subprocess.check_output(argv, cwd=ROOT, env=clean_env(), text=True).splitlines()
    groups = {test.partition(sign)[0] for test in tests if "::" in test for sign in ("::", "[")}
    assert cases - {*tests, *groups} == set()
