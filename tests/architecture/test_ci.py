"""CI runs every model, every postponed test, and each case that ``tests/README.md`` lists."""

import re
import subprocess
import sys

import pytest
from tests import areas, cpu_times, tiers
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
    steps = re.search(r"STEPS=\((.*)\)", script)[1].split()
    assert {"fast", "faults", "integration"} <= set(steps)
    targets = ["test-integration", "test-deep", "kill-short"]
    assert all(f"make {target} " in script for target in targets)
    assert [tier for target in ["test", *targets] for tier in tiers_of(target)] == tiers.TIERS[:-1]
    files = [*(ROOT / name for name in cpu_times.recorded()), *TESTS.glob("architecture/test_*.py")]
    assert all(tiers.is_imported(file, ["deep"]) for file in files if file.exists())


def test_a_postponed_test_runs_in_the_deep_tier_and_when_its_path_is_named():
    folder = "tests/unit/log/formats"
    unnamed = "-o", f"testpaths={folder}"
    named, fast = collected("--tier=fast", folder), collected("--tier=fast", *unnamed)
    assert fast < named
    assert named - fast == named & collected("--tier=deep", *unnamed)


def test_every_promise_has_its_cases_in_ci():
    listed = areas.promised()
    assert listed and all(listed)
    cases = {f"tests/{case}" for row in listed for case in row}
    cases |= {f"tests/{case}" for area in areas.AREAS.values() for case in area.short.split()}
    cases |= {f"tests/models/{file.name}" for file in TESTS.glob("models/test_*.py")}

    argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-o", "addopts="]
    argv += sorted({case.partition("::")[0] for case in cases})
    tests = subprocess.check_output(argv, cwd=ROOT, env=clean_env(), text=True).splitlines()
    groups = {test.partition(sign)[0] for test in tests if "::" in test for sign in ("::", "[")}
    assert cases - {*tests, *groups} == set()
    assert not [case for case in cases if areas.area_of(case)]


@pytest.mark.parametrize("name", areas.AREAS)
def test_every_pattern_of_an_area_matches_a_file(name):
    assert not [pattern for pattern in areas.AREAS[name].patterns() if not areas.files_of(pattern)]


def test_no_area_has_a_stored_sample_or_a_model():
    kept = areas.files_of(
        "tests/compatibility/stores", "tests/compatibility/golden", "tests/models"
    )
    assert kept and not [file for file in kept if areas.area_of(file)]


def test_an_area_is_left_out_only_while_its_files_are_as_recorded(tmp_path, monkeypatch):
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    area = areas.Area(tests="shop/*", code="/shop/*")
    monkeypatch.setattr(areas, "ROOT", tmp_path)
    monkeypatch.setattr(areas, "AREAS", {"shop": area})
    monkeypatch.setattr(areas, "RECORD", tmp_path / "areas.txt")

    def is_left_out_after_writing(name):
        areas.RECORD.write_text(f"{areas.HEADER}shop {areas.digest_of(area)}\n")
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        with (tmp_path / name).open("a") as file:
            file.write("more")
        return areas.unchanged.__wrapped__() == ["shop"]

    for name in "shop/cart/new.py", "shop/cart/new.py", "tests/shop/test_cart.py", areas.PINS:
        assert not is_left_out_after_writing(name)
    assert is_left_out_after_writing("core.py")
