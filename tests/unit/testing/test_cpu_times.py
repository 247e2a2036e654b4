"""The record of CPU times lists the functions whose cases are slow on average."""

from tests.cpu_times import ALL, LIMIT_MS, from_text, to_text


def test_a_function_is_judged_by_the_mean_of_its_cases():
    times_ms = {
        "a.py::test_slow[x::y z]": 3 * LIMIT_MS,
        "a.py::test_slow[2]": 0,
        "a.py::TestGroup::test_slow": 1e7,
        "a.py::test_quick": 0,
        "b.py::test_quick[1]": 1.5 * LIMIT_MS,
        "b.py::test_quick[2]": 0,
    }
    assert from_text(to_text(times_ms)) == {"a.py": {"test_slow", "TestGroup::test_slow"}}


def test_a_file_without_a_quick_function_is_postponed_whole():
    times_ms = {"a.py::test_slow": 2 * LIMIT_MS, "a.py::test_slower": 3 * LIMIT_MS}
    assert from_text(to_text(times_ms)) == {"a.py": {ALL}}
