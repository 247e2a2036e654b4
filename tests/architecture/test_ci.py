"""CI runs every model, and each case that ``tests/README.md`` lists beside a promise about data."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest
from tests.processes import clean_env
from tests.seeds import ROOT

pytestmark = pytest.mark.integration

TESTS = ROOT / "tests"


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
