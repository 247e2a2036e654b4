"""Runs the release suite, which is the slow tier, in as many parts as it takes.

``pytest --release`` notes each outcome in ``release_journal.jsonl``, and leaves out the tests that
have passed. A later fix discards nothing: the record lists each commit that has changed ``src``
since the suite began. To resume on another machine, commit the journal and ``release_failures``.

Paths and ``-k`` choose a part. A run with several workers is a part too, because it leaves out the
tests that are marked ``alone``. Once a run without such a choice has passed, it replaces the journal
with ``last_release_run.txt``. A skipped test has not passed.

Unless it names paths, a run leaves the tests of benchmarks to the hunt, and takes one third of the
cases in ``ROTATING``. ``README.md`` says what that guarantees.
"""

import time
import zlib

import pytest
from tests.cpu_times import CHOICES, split
from tests.release_record import FAILURES, JOURNAL_FILE, RECORD, Journal, git, next_third

# While this file exists, no further test starts. Ctrl-C would count as a failure of those that run.
PAUSE = ".cache/pause-release"
# The clusters of ``partial`` need a core, so these tests with one process each run beside them.
FIRST = {"partial", "exhaustive", "growth", "property", "simulation", "stateful"}
ROTATING = ("tests/combinations/day/", "tests/faults/partial/")
BENCHMARKS = (
    "tests/benchmarks/lasting/",
    "tests/integration/bench/",
    "tests/kafka/test_bench.py",
    "tests/unit/bench/",
)
# These use a benchmark's load to check the product's data.
NOT_BENCHMARKS = ("tests/integration/bench/test_bench_fleet.py",)


def resting(tests, third):
    """Return the rotating cases that this third leaves out. Each function keeps at least one."""
    functions = {}
    for test in tests:
        if test.startswith(ROTATING):
            functions.setdefault(split(test), []).append(test)
    left_out = set()
    for cases in functions.values():
        # A case's third depends only on its name, so added cases make no other one wait longer.
        due = [case for case in cases if zlib.crc32(case.encode()) % 3 + 1 == third]
        left_out |= set(cases) - set(due or cases[:1])
    return left_out


def left_to_the_hunt(items, third):
    # The hunt runs no test that needs the machine to itself.
    tests = [item.nodeid for item in items if not item.get_closest_marker("alone")]
    benchmarks = {test for test in tests if test.startswith(BENCHMARKS)}
    return resting(tests, third) | {one for one in benchmarks if not one.startswith(NOT_BENCHMARKS)}


class Recorder:
    """Notes the outcomes in the main process, which the workers report to."""

    def __init__(self, journal, *, is_part):
        self._journal, self._is_part = journal, is_part
        self._outcomes, self._outputs = {}, {}
        self._has_failed = False
        self._noted_s = time.monotonic()

    def pytest_collectreport(self, report):
        self._has_failed |= not report.passed

    def pytest_runtest_logstart(self, nodeid):
        self._journal.note(test=nodeid, outcome="started", seconds=0)

    def pytest_runtest_logreport(self, report):
        if hasattr(report, "wasxfail"):
            self._outcomes[report.nodeid] = "xfailed"
        elif not report.passed:
            self._outcomes[report.nodeid] = report.outcome
            self._has_failed = True
        if report.failed:
            self._outputs.setdefault(report.nodeid, []).append(report.longreprtext)
        # A test whose worker has crashed gets one report, which belongs to no phase.
        if report.when not in ("setup", "call"):
            now_s, outcome = time.monotonic(), self._outcomes.pop(report.nodeid, "passed")
            seconds, self._noted_s = round(now_s - self._noted_s, 2), now_s
            if errors := self._outputs.pop(report.nodeid, None):
                # The last report has what all phases have printed.
                printed = [f"--- {title}\n{text}" for title, text in report.sections]
                self._journal.note_failure(report.nodeid, "\n\n".join(errors + printed), seconds)
            else:
                self._journal.note(test=report.nodeid, outcome=outcome, seconds=seconds)

    def _why_unfinished(self):
        if (self._journal.root / PAUSE).exists():
            yield f"The suite has paused. Delete {PAUSE}, and run it again."
        for failure in [] if self._is_part else self._journal.doubtful():
            yield (
                f"{failure.test} needs {failure.runs_due} more runs, "
                f"unless you explain its failure in {failure.file}."
            )

    def pytest_sessionfinish(self, session, exitstatus):
        # No test is left to run if earlier parts have covered them all.
        is_over = exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)
        reasons = list(self._why_unfinished())
        print(*(f"\n{reason}" for reason in reasons))  # noqa: T201  pytest's summary follows it
        if is_over and (self._has_failed or reasons):
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
        elif is_over and self._journal.passed():
            session.exitstatus = pytest.ExitCode.OK
            if not self._is_part:
                (session.config.rootpath / RECORD).write_text(self._journal.summary())
                self._journal.path.unlink()


JOURNAL = pytest.StashKey[Journal]()


def pytest_addoption(parser):
    parser.addoption("--release", action="store_true", help="run or resume the release suite")


def pytest_configure(config):
    config.addinivalue_line("markers", "alone: the release suite runs no other test beside it")
    options, root = config.option, config.rootpath
    if not options.release:
        return
    if options.collectonly or options.setuponly or options.setupplan:
        raise pytest.UsageError("--release runs tests: to list them, use --tier slow")
    own_files = [f":!{path}" for path in (RECORD, JOURNAL_FILE, FAILURES)]
    if changed := git(root, "status", "-s", "--", ".", *own_files):
        raise pytest.UsageError(f"--release tests a commit, so commit these first:\n{changed}")
    options.tier = ["slow"]
    config.stash[JOURNAL] = journal = Journal(root)
    if not hasattr(config, "workerinput"):
        journal.begin_or_resume()
        is_part = any(getattr(options, name, None) for name in (*CHOICES, "numprocesses"))
        is_part |= config.invocation_params.dir != root
        config.pluginmanager.register(Recorder(journal, is_part=is_part))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if journal := config.stash.get(JOURNAL, None):
        not_due, has_company = journal.passed(), hasattr(config, "workerinput")
        not_due -= {failure.test for failure in journal.doubtful()}
        if not config.option.file_or_dir:
            not_due |= left_to_the_hunt(items, next_third(config.rootpath))

        def is_left_out(item):
            return item.nodeid in not_due or (has_company and item.get_closest_marker("alone"))

        config.hook.pytest_deselected(items=list(filter(is_left_out, items)))
        items[:] = [item for item in items if not is_left_out(item)]
        items.sort(key=lambda item: item.path.parent.name not in FIRST)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item):
    is_paused = JOURNAL in item.config.stash and (item.config.rootpath / PAUSE).exists()
    return is_paused or None
