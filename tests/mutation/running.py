"""Runs tests in a copy of the checkout, first to record what they reach, and then with a mutant."""

import ast
import hashlib
import json
import marshal
import os
import shutil
import signal
import sys
import threading
import time
from collections import Counter
from contextlib import contextmanager, suppress
from importlib.util import MAGIC_NUMBER, cache_from_source
from pathlib import Path
from subprocess import STDOUT
from typing import NamedTuple

import psutil
from tests.mutation.mutants import functions_in
from tests.processes import clean_env, spawn

HERE = Path(__file__).parent
# A test hangs if it takes this many times as long as without the mutant, and the grace on top.
SLOWDOWN = 5
UNKNOWN_TEST_S = 300
# An endless loop can fill the memory long before its time is up.
MEMORY_BYTES = 3 << 30
STOP = threading.Event()


class Run(NamedTuple):
    seconds: dict[str, float]
    # "failed", "hung", "used too much memory" or "crashed", or None if every test passed.
    problem: str | None
    last_test: str | None


class Copy:
    """A copy of the checkout, in which one pytest runs at a time."""

    def __init__(self, root, tree, grace_s):
        self.tree, self.grace_s = tree, grace_s
        ignored = shutil.ignore_patterns(".*", "build", "dist", "demo-data", "node_modules")
        shutil.copytree(root, tree, ignore=ignored)
        # Tests find their servers and the earlier releases there.
        for name in (".cache", ".git"):
            if (root / name).exists():
                (tree / name).symlink_to(root / name)
        for name in ("areas", "plugin", "probe"):
            shutil.copy(HERE / f"{name}.py", tree / f"src/mutation_{name}.py")

    def output(self):
        return (self.tree / "output").read_text(errors="replace")[-3000:]

    def _events(self):
        lines = (self.tree / "events").read_text().split("\n")[:-1]
        return [json.loads(line) for line in lines]

    def _watch(self, process, plan):
        """Waits for the end of pytest, or returns why it has to be killed."""
        size, deadline = 0, time.monotonic() + UNKNOWN_TEST_S
        while process.poll() is None:
            if STOP.wait(0.1):
                raise KeyboardInterrupt
            if size != (size := (self.tree / "events").stat().st_size) and plan:
                usual_s = max((plan[test] for _, test, _ in self._events()[-1:]), default=0)
                deadline = time.monotonic() + self.grace_s + SLOWDOWN * usual_s
            # Without a plan the code is unmutated, and pytest's own time limit is enough.
            if plan and time.monotonic() > deadline:
                return "hung"
            with suppress(psutil.Error):
                if plan and psutil.Process(process.pid).memory_info().rss > MEMORY_BYTES:
                    return "used too much memory"
        return "crashed" if process.returncode else None

    def pytest(self, arguments, plan=None):
        """Runs tests up to the first failure. A plan has them in order, with seconds."""
        for name in ("events", "output", "reached"):
            (self.tree / name).write_text("")
        (self.tree / "plan").write_text(json.dumps(plan and list(plan)))
        argv = [sys.executable, "-m", "pytest", "-qx", "--tb=short", "-p", "mutation_plugin"]
        argv += [f"--basetemp={self.tree}-tmp", *arguments]
        env = clean_env(PYTHONPATH=str(self.tree / "src"), WOODPECKER_NO_SKIPS="1")
        for name in ("PYTHONDONTWRITEBYTECODE", "PYTEST_ADDOPTS", "FULL_SIZE", "FIRST_SEED"):
            env.pop(name, None)
        options = {"stdout": self.tree / "output", "stderr": STDOUT, "start_new_session": True}
        process = spawn(argv, cwd=self.tree, env=env, **options)
        try:
            problem = self._watch(process, plan)
        finally:
            _kill(process)
        seconds, last = Counter(), None
        for outcome, last, duration in self._events():
            seconds[last] += duration
            if outcome == "failed":
                return Run(seconds, "failed", last)
        return Run(seconds, problem, last)

    def run_plan(self, plan):
        return self.pytest(sorted({test.partition("::")[0] for test in plan}), plan)

    def _bytecode(self, file):
        return Path(cache_from_source(self.tree / file))

    @contextmanager
    def probes(self, files):
        """Adds a probe to each function, in the bytecode only, because some tests read source."""
        for file in files:
            tree = ast.parse((self.tree / file).read_text())
            for name, node in list(functions_in(tree)):
                probe = ast.parse(f"__import__('mutation_probe').reach('{file}:{name}')").body[0]
                for part in ast.walk(probe):
                    ast.copy_location(part, node.body[0])
                node.body.insert(ast.get_docstring(node) is not None, probe)
            code = compile(tree, str(self.tree / file), "exec", dont_inherit=True)
            self._bytecode(file).parent.mkdir(exist_ok=True)
            # This header tells Python not to compare the bytecode with its source (PEP 552).
            header = MAGIC_NUMBER + b"\x01" + bytes(11)
            self._bytecode(file).write_bytes(header + marshal.dumps(code))
        try:
            yield
        finally:
            for file in files:
                self._bytecode(file).unlink()

    @contextmanager
    def mutated(self, mutant):
        path = self.tree / mutant.file
        source = path.read_text()
        # Python would trust old bytecode if the file kept its size and changed within a second.
        self._bytecode(mutant.file).unlink(missing_ok=True)
        path.write_text(mutant.applied_to(source))
        try:
            yield
        finally:
            path.write_text(source)
            self._bytecode(mutant.file).unlink(missing_ok=True)


def _kill(process):
    """Ends pytest and what it started, including servers in sessions of their own."""
    if process.poll() is None:
        with suppress(psutil.Error):
            for child in psutil.Process(process.pid).children(recursive=True):
                with suppress(psutil.Error):
                    child.kill()
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def _digest(paths, start=""):
    return hashlib.sha256(start.encode() + b"".join(map(Path.read_bytes, paths))).hexdigest()


def record(copy, sources, test_files, models, cache):
    """Returns the seconds of each test and the functions that it reaches, and checks that it passes.

    A file of tests runs again only after a change to it, to the source or to the tests' helpers.
    """
    tree = copy.tree
    helpers = [path for path in tree.glob("tests/**/*.py") if not path.match("test_*.py")]
    shared = _digest(sorted([*tree.glob("src/**/*.py"), *helpers]), repr((sources, models)))
    digests = {file: _digest([tree / file], shared) for file in test_files}
    known = json.loads(cache.read_text()) if cache.exists() else {}
    stale = [file for file in test_files if known.get(file, {}).get("digest") != digests[file]]
    if stale:
        with copy.probes(sources):
            run = copy.pytest([*stale, *(f"--model={name}" for name in models)])
        # Pytest also fails if the changed files have only slow tests.
        if run.problem and (run.seconds or " deselected in " not in copy.output()):
            raise SystemExit(f"{copy.output()}\nThe tests fail without a mutant. Fix them first.")
        reached = {}
        for line in (tree / "reached").read_text().splitlines():
            function, _, prefix = line.partition("\t")
            reached.setdefault(prefix, set()).add(function)
        known |= {file: {"digest": digests[file], "tests": {}} for file in stale}
        for test, seconds in run.seconds.items():
            file = test.partition("::")[0]
            functions = set().union(*(reached.get(key, ()) for key in ("", file, f"{test}$")))
            known[file]["tests"][test] = [seconds, sorted(functions)]
        cache.with_suffix(".new").write_text(json.dumps(known))
        cache.with_suffix(".new").replace(cache)
    return {test: facts for file in test_files for test, facts in known[file]["tests"].items()}


def plan_for(mutant, recorded):
    """Returns the tests that reach the mutant's function with their seconds, fastest first."""
    function = f"{mutant.file}:{mutant.function}"
    found = [(s, test) for test, (s, functions) in recorded.items() if function in functions]
    return {test: seconds for seconds, test in sorted(found)}


def judge(copy, mutant, recorded):
    """Returns "caught", "survived" or "undecided", and the reason."""
    plan = plan_for(mutant, recorded)
    if not plan:
        return "survived", "no test of its area reaches the function"
    with copy.mutated(mutant):
        run = copy.run_plan(plan)
    if not run.problem:
        if missing := plan.keys() - run.seconds.keys():
            return "undecided", f"{min(missing)} did not run"
        return "survived", f"all tests that reach the function passed ({len(plan)})"
    # A test that fails by chance, or on a busy machine, must not count as a catch.
    control = {run.last_test: plan[run.last_test]} if run.last_test else plan
    reason = f"{run.last_test or 'the collection of tests'} {run.problem}"
    if copy.run_plan(control).problem:
        return "undecided", f"{reason}, and does not pass without the mutant either"
    return "caught", reason
