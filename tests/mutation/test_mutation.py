"""The command that draws mutants. Only dropped statements are drawn, since CI has no cosmic-ray."""

import pytest
from tests.mutation.__main__ import ROOT, main
from tests.mutation.areas import AREAS, Area, matching
from tests.mutation.mutants import draw, dropped_statements, mutants_of
from tests.mutation.results import Results
from tests.mutation.running import Copy, judge, plan_for
from tests.planted import BUGS

FILE = "src/woodpecker/rules.py"
EDITORS = [dropped_statements]
RULES = """\
print("outside of any function")

def keep(items):
    items.append("kept")
    items.sort()

def drain(items):
    while items:
        items.pop()

class Unused:
    def clear(self):
        self.items = ["é"]
"""
TESTS = """\
import pytest
from woodpecker.rules import drain, keep

@pytest.fixture(scope="module")
def shared():
    keep(items := [])
    return items

def test_first_user_of_the_fixture(shared):
    pass

def test_kept(shared):
    assert shared == ["kept"]

def test_drain():
    drain([1])
"""


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    files = {FILE: RULES, "src/woodpecker/__init__.py": "", "tests/test_rules.py": TESTS}
    for name, text in {**files, "pytest.ini": ""}.items():
        (tmp_path / "root" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "root" / name).write_text(text)
    return tmp_path / "root"


def command(root, *argv):
    areas = {"small": Area("rules.py", "test_*.py")}
    return main(["--jobs", "1", "--grace-s", "5", *argv], root, areas, EDITORS)


def mutants(source=RULES):
    return list(mutants_of("small", FILE, source, EDITORS))


def test_every_pattern_matches_and_no_file_is_in_two_areas():
    files = [f for area in AREAS.values() for f in matching(ROOT, "src/woodpecker", area.sources)]
    assert len(files) == len(set(files))
    assert all(matching(ROOT, "tests", area.tests) for area in AREAS.values())


def test_every_model_of_an_area_exists():
    from tests.kit.stream_model.cases import PARTS

    assert {name for area in AREAS.values() for name in area.models} <= {p.name for p in PARTS}


def test_mutants_are_in_functions_and_keep_their_ids_when_lines_move():
    assert [one.function for one in mutants()] == ["keep", "keep", "drain", "Unused.clear"]
    assert mutants()[3].applied_to(RULES) == RULES.replace('self.items = ["é"]', "pass")
    assert [one.id for one in mutants("\n\n" + RULES)] == [one.id for one in mutants()]


def test_a_seed_repeats_its_draw_and_earlier_mutants_are_left_out(root):
    first = draw(root, mutants(), 2, 1, set())
    assert first == draw(root, mutants()[::-1], 2, 1, set())
    assert len({draw(root, mutants(), 1, seed, set())[0] for seed in range(40)}) == 4
    earlier = {one.id for one in first}
    assert {*first, *draw(root, mutants(), 2, 1, earlier)} == set(mutants())
    with pytest.raises(SystemExit, match="Only 2 mutants are left"):
        draw(root, mutants(), 3, 1, earlier)


def test_only_tests_that_reach_the_function_are_planned_fastest_first():
    keep, drain = [f"{FILE}:keep"], [f"{FILE}:drain"]
    recorded = {"long": [2, keep], "other": [0, drain], "short": [1, keep]}
    assert list(plan_for(mutants()[0], recorded)) == ["short", "long"]


@pytest.mark.integration
def test_a_draw_is_judged_resumed_and_marked(root, capsys):
    path = root / ".cache/mutation/results.jsonl"
    append, sort, pop, unused = (one.id for one in mutants())
    assert command(root, "--count", "4") == 0
    verdicts = {
        append: ("caught", "tests/test_rules.py::test_kept failed"),
        sort: ("survived", "all tests that reach the function passed (3)"),
        pop: ("caught", "tests/test_rules.py::test_drain hung"),
        unused: ("survived", "no test of its area reaches the function"),
    }
    assert Results(path).verdicts == verdicts
    assert "-    items.sort()\n    +    pass" in capsys.readouterr().out
    assert (root / FILE).read_text() == RULES

    lines = path.read_text().splitlines(keepends=True)
    path.write_text("".join(line for line in lines if "no test of its area" not in line))
    assert command(root) == 0
    assert f"1/1 {unused} survived" in capsys.readouterr().out
    assert Results(path).verdicts == verdicts

    with pytest.raises(SystemExit, match="has --seed"):
        command(root, "--seed", "-1")
    with pytest.raises(SystemExit, match="not a survivor"):
        command(root, "--harmless", pop, "It was caught.")
    command(root, "--harmless", sort, "Nobody needs the order.")
    shares = "all mutants: 2/4 (50%)\nCaught, of harmful mutants: 2/3 (67%)"
    assert shares in capsys.readouterr().out


@pytest.mark.integration
def test_a_test_that_fails_without_the_mutant_catches_nothing(root, tmp_path):
    (root / "tests/test_rules.py").write_text("def test_broken():\n    assert False\n")
    with pytest.raises(SystemExit, match="fail without a mutant"):
        command(root, "--count", "1")
    recorded = {"tests/test_rules.py::test_broken": [0, [f"{FILE}:keep"]]}
    assert judge(Copy(root, tmp_path / "copy", 60), mutants()[0], recorded)[0] == "undecided"


@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_finds_its_code_and_its_tests(bug):
    patterns, file, right, _ = BUGS[bug]
    assert matching(ROOT, "tests", patterns)
    assert (ROOT / "src/woodpecker" / file).read_text().count(right) == 1
