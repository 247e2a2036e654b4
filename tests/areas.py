"""Lets CI skip the processes of an outer part of the product, an *area*, while its code is unchanged.

``areas.txt`` has a digest of each area's files as they were when its tests last passed.
``--skip-unchanged`` leaves out an area that still has this digest, and ``make test-areas`` runs the
others and records them. A record that is outdated only costs time.

The tests in one process, the cases of the promises and each area's short form always run. A change to
the core therefore meets every area briefly in CI, and in full in the hunt.
"""

import functools
import hashlib
import re
import subprocess
from dataclasses import dataclass
from fnmatch import fnmatch

import pytest
from tests import cpu_times, tiers
from tests.seeds import ROOT

RECORD = ROOT / "tests/areas.txt"
HEADER = (
    "# Written by `make test-areas`. Each area's tests last passed with files of this digest.\n"
)
# A new version of a library can break any area.
PINS = "constraints-dev.txt"
TIERS = ["integration", "kill"]


@dataclass(frozen=True)
class Area:
    """Each field has patterns, as ``git ls-files`` takes them.

    Attributes:
        tests: below ``tests``.
        code: below ``src/woodpecker``, or below the root if it begins with a slash.
        short: the files or functions below ``tests`` that always run.
    """

    tests: str
    code: str
    short: str = ""

    def patterns(self) -> list[str]:
        code = (re.sub("^src/woodpecker//", "", f"src/woodpecker/{x}") for x in self.code.split())
        return [*(f"tests/{pattern}" for pattern in self.tests.split()), *code]


AREAS = {
    "access": Area(
        tests="integration/access/* kafka/test_oauth* kafka/test_acls.py",
        code="streaming/auth/* streaming/core/access/* streaming/requests/* base/security/*",
        short="integration/access/test_strangers.py",
    ),
    "benchmarks": Area(
        tests="benchmarks/* integration/bench/* unit/bench/* kafka/test_bench.py",
        code="bench/* cli/dev/bench* /benchmarks/*",
        short="benchmarks/round_trips/test_counts.py",
    ),
    "buckets": Area(
        tests="conformance/test_object_stores.py conformance/test_s3_faults.py "
        "integration/stores/test_buckets.py integration/stores/test_racing_writes.py "
        "integration/stores/test_unusual_stores.py integration/stores/test_whole_life.py "
        "faults/test_accounts.py faults/test_sharded_bank.py",
        code="log/storage/* app/store/*",
    ),
    "cli": Area(
        tests="integration/cli/*",
        code="cli/* config/*",
        short="integration/cli/test_cli_imports.py",
    ),
    "cluster": Area(
        tests="integration/cluster/* integration/logstore/*",
        code="server/roles/* server/child.py server/process.py log/journal/* log/rpc/*",
        short="integration/cluster/test_streaming_up.py integration/logstore/test_node_kill.py",
    ),
    "console": Area(
        tests="integration/console/*",
        code="server/console/* cli/cluster/ui.py",
        short="integration/console/test_console_api.py",
    ),
    "etcd": Area(
        tests="integration/stores/test_etcd_* conformance/test_metadata_stores.py",
        code="log/metadata/*",
    ),
    "iceberg": Area(
        tests="integration/iceberg/* unit/tables/*",
        code="tables/* cli/*/iceberg* streaming/*/iceberg*",
    ),
    "manual": Area(
        tests="docs/*",
        code="/README.md /CONTRIBUTING.md /Makefile /docs/* /examples/* /deploy/*",
        short="docs/test_readme.py docs/test_tutorial.py",
    ),
    "mirror": Area(
        tests="kafka/test_mirror* integration/channels/test_mirror*",
        code="tools/mirror/* streaming/*/mirror* cli/channel/mirror*",
    ),
    "monitoring": Area(
        tests="integration/monitoring/*",
        code="observability/* server/*metrics.py server/http* streaming/meters/* /deploy/monitoring/*",
    ),
    "programs": Area(
        tests="integration/programs/* compatibility/portable/*",
        code="base/* blocking/* streaming/client/queues/* /examples/conversations.py "
        "/examples/web_app.py /examples/milvus_lite_node.py",
    ),
    "releases": Area(
        tests="integration/releases/*",
        code="streaming/proto/* streaming/transport/* streaming/frames.py",
    ),
    "test-broker": Area(
        tests="kafka/test_fixture.py kafka/test_broker_for_tests.py kafka/test_broker_isolation.py",
        code="testing/kafka*",
        short="kafka/test_broker_for_tests.py",
    ),
    "test-tools": Area(
        tests="unit/testing/* mutation/* faults/power/*",
        code="/tests/hunt.py /tests/release*.py /tests/seeds.py /tests/tiers.py",
    ),
    # This one comes last, because the others have some of its files.
    "kafka": Area(tests="kafka/*", code="kafka/*", short="kafka/test_login.py"),
}


@functools.cache
def promised() -> list[list[str]]:
    """Returns the cases of each promise in ``README.md``."""
    text = (ROOT / "tests/README.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| .* \| (.*) \|$", text, re.MULTILINE)
    return [re.findall("`(.+?)`", row) for row in rows if row != "Case"]


def is_among(test: str, cases: list[str]) -> bool:
    """Whether a test is one of these files, functions or cases."""
    return any(test == case or test.startswith((f"{case}::", f"{case}[")) for case in cases)


def area_of(test_id: str) -> str | None:
    """Returns the first area that has this test, unless it is a promise's case or a short form."""
    test = test_id.removeprefix("tests/")
    file = test.partition("::")[0]
    for name, area in AREAS.items():
        if any(fnmatch(file, pattern) for pattern in area.tests.split()):
            always = [*area.short.split(), *(case for row in promised() for case in row)]
            return None if is_among(test, always) else name
    return None


def files_of(*patterns: str) -> list[str]:
    argv = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *patterns]
    names = subprocess.check_output(argv, cwd=ROOT, text=True).split("\0")
    return sorted(name for name in names if (ROOT / name).is_file())


def digest_of(area: Area) -> str:
    digest = hashlib.sha256()
    for name in files_of(PINS, *area.patterns()):
        digest.update(name.encode() + hashlib.sha256((ROOT / name).read_bytes()).digest())
    return digest.hexdigest()[:16]


def recorded() -> dict[str, str]:
    return dict(map(str.split, RECORD.read_text(encoding="utf-8").splitlines()[1:]))


@functools.cache
def unchanged() -> list[str]:
    passed = recorded()
    return [name for name, area in AREAS.items() if passed.get(name) == digest_of(area)]


class Recorder:
    """Records each area of which all tests have passed."""

    def __init__(self) -> None:
        # The files may be edited while the tests run.
        self._digests = {name: digest_of(area) for name, area in AREAS.items()}
        self._has_passed: dict[str, bool] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if name := area_of(report.nodeid):
            is_good = report.passed or hasattr(report, "wasxfail")
            self._has_passed[name] = self._has_passed.get(name, True) and is_good

    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        has_ended = exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
        if not has_ended or session.shouldfail:
            return
        passed = {name: self._digests[name] for name, is_so in self._has_passed.items() if is_so}
        digests = recorded() | passed
        lines = (f"{name} {digests[name]}\n" for name in AREAS if name in digests)
        RECORD.write_text(HEADER + "".join(lines), encoding="utf-8")


def pytest_addoption(parser: pytest.Parser) -> None:
    for flag, about in {
        "--skip-unchanged": "leave out the areas whose files have not changed since they passed",
        "--only-areas": "run only the tests that --skip-unchanged can leave out",
        "--record-areas": f"record in {RECORD.name} which areas have passed",
    }.items():
        parser.addoption(flag, action="store_true", help=about)


def pytest_configure(config: pytest.Config) -> None:
    if not config.option.record_areas or hasattr(config, "workerinput"):
        return
    if cpu_times.is_partial(config) or config.option.tier != TIERS:
        raise pytest.UsageError("--record-areas needs all their tests: run `make test-areas`")
    config.pluginmanager.register(Recorder())


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    skipped = unchanged() if config.option.skip_unchanged else []
    selected, others = [], []
    for item in items:
        name = area_of(item.nodeid) if tiers.tier_of(item) in TIERS else None
        runs = name not in skipped and (name or not config.option.only_areas)
        (selected if runs else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = selected


def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter, config: pytest.Config
) -> None:
    if config.option.skip_unchanged and unchanged():
        terminalreporter.line(f"Left out, because they are unchanged: {', '.join(unchanged())}.")
