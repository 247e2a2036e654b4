"""Who may import whom: import-linter's contracts, and what each package may use from outside."""

import re
import subprocess
import sys
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest
from tests.architecture.source import ROOT, SRC, Module, modules

BANNED_IN_PURE_CODE = {
    "asyncio", "logging", "multiprocessing", "os", "pathlib", "random", "secrets", "socket",
    "sqlite3", "ssl", "subprocess", "tempfile", "threading", "time", "uuid",
}  # fmt: skip

PURE = (
    "woodpecker.log.rules", "woodpecker.log.formats", "woodpecker.errors", "woodpecker.streaming.core",
    "woodpecker.streaming.codec", "woodpecker.streaming.frames", "woodpecker.streaming.requests",
    "woodpecker.streaming.ports", "woodpecker.streaming.settings", "woodpecker.streaming.codec.kafka_compression",
    "woodpecker.kafka.topics.values", "woodpecker.streaming.codec.kafka_records", "woodpecker.kafka.wire",
    "woodpecker.tools.mirror.core", "woodpecker.tables.iceberg.core", "woodpecker.base.lazy_dataclasses",
    "woodpecker.base.amounts", "woodpecker.base.invalid_option", "woodpecker.base.text",
    "woodpecker.base.security.scram", "woodpecker.base.security.passes",
    "woodpecker.tools.backup.core",
)  # fmt: skip

# Third-party modules by the longest matching prefix; what has no row of its own may use none.
THIRD_PARTY = {
    "woodpecker": set[str](),
    "woodpecker.base.security": {"msgspec"},
    "woodpecker.tools.backup.core.place_format": {"msgspec"},
    "woodpecker.log": {"msgspec"},
    "woodpecker.tables.arrow": {"msgspec", "pyarrow"},
    "woodpecker.tables.iceberg": {"msgspec", "pyarrow", "pyiceberg"},
    "woodpecker.log.read.arrow_source": {"pyarrow"},
    "woodpecker.streaming.client.read.arrow_source": {"pyarrow"},
    "woodpecker.blocking.arrow": {"pyarrow"},
    "woodpecker.cli.common.table_output": {"pyarrow"},
    "woodpecker.bench.tables": {"msgspec", "pyarrow"},
    "woodpecker.log.journal": {"msgspec"},
    "woodpecker.log.formats": {"xxhash", "msgspec", "cramjam"},
    "woodpecker.config": {"msgspec"},
    "woodpecker.log.storage.cloud": {"obstore"},
    "woodpecker.log.storage.cloud_botocore": {"botocore", "obstore"},
    "woodpecker.log.metadata.etcd": {"grpc", "google"},
    "woodpecker.log.segments": {"msgspec", "xxhash"},
    "woodpecker.streaming.codec.kafka_compression": {"cramjam", "crc32c"},
    "woodpecker.observability.prometheus": {"prometheus_client"},
    "woodpecker.log.journal.metrics": {"prometheus_client"},
    "woodpecker.observability.otel": {"opentelemetry"},
    "woodpecker.bench": {"obstore", "localbucket"},
    "woodpecker.streaming.auth.issuer": {"msgspec"},
    "woodpecker.streaming.auth.jose": {"joserfc"},
    "woodpecker.streaming.codec": {"msgspec", "xxhash"},
    "woodpecker.streaming.core": {"msgspec"},
    "woodpecker.streaming.frames": {"msgspec"},
    "woodpecker.streaming.message_columns": {"msgspec"},
    "woodpecker.streaming.work_frames": {"msgspec"},
    "woodpecker.streaming.client.messages": {"msgspec"},
    "woodpecker.streaming.client.queues.worker": {"msgspec"},
    "woodpecker.streaming.node": {"msgspec"},
    "woodpecker.kafka": {"msgspec"},
    "woodpecker.kafka.group_coordinator.topic_matching": {"re2"},
    "woodpecker.tools.mirror": {"msgspec"},
    "woodpecker.tools.mirror.msk": {"aws_msk_iam_sasl_signer", "botocore"},
    "woodpecker.tables.schemas": {"msgspec"},
    "woodpecker.log.rpc": {"msgspec"},
    "woodpecker.streaming.transport.grpc": {"google", "grpc", "grpc_reflection", "msgspec"},
    "woodpecker.streaming.transport.local": {"msgspec"},
    "woodpecker.streaming.sharing": {"msgspec"},
    "woodpecker.cli": {"typer", "click", "rich", "msgspec", "uvloop"},
    "woodpecker.server": {"msgspec", "prometheus_client"},
    "woodpecker.testing": {"pytest", "aiohttp", "msgspec"},
}  # fmt: skip

ADAPTERS = {
    "woodpecker.log.storage": ("memory", "local", "cloud", "through_nodes"),
    "woodpecker.log.metadata": ("memory", "sqlite", "etcd", "objects"),
    "woodpecker.log.segments": ("file", "object", "quorum"),
    "woodpecker.log.rpc": ("tcp",),
    "woodpecker.streaming.transport": ("grpc", "memory"),
}


def _allowed_third_party(name: str) -> set[str]:
    # "cloud" also covers its helpers: cloud_s3.py, cloud/...
    return THIRD_PARTY[max((row for row in THIRD_PARTY if name.startswith(row)), key=len)]


def _is_pure(module: Module) -> bool:
    return module.name.startswith(PURE)


def _adapter_of(name: str) -> str | None:
    """The adapter a module belongs to: itself, a helper file ``<adapter>_x``, or inside it."""
    package, _, rest = name.rpartition(".")
    for port, adapters in ADAPTERS.items():
        for adapter in adapters:
            full = f"{port}.{adapter}"
            if name == full or name.startswith(f"{full}."):
                return full
            if package == port and rest.startswith(f"{adapter}_"):
                return full
    return None


@pytest.mark.integration
def test_contracts_of_import_linter_hold(tmp_path: Path) -> None:
    linter = Path(sys.executable).with_name("lint-imports")
    done = subprocess.run(
        [linter, "--no-logo", "--cache-dir", tmp_path],
        cwd=ROOT, env={"PYTHONPATH": str(SRC), "NO_COLOR": "1"},
        capture_output=True, text=True, check=False, timeout=100,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr


def test_outside_modules_are_those_allowed() -> None:
    wrong = {}
    for module in modules():
        roots = {name.partition(".")[0] for name in module.imports()}
        third_party = roots - sys.stdlib_module_names - {"woodpecker"}
        wrong[module.name] = third_party - _allowed_third_party(module.name)
    assert wrong
    assert not {name: outside for name, outside in wrong.items() if outside}


def test_pure_code_imports_nothing_impure() -> None:
    wrong = {
        module.name: sorted(
            {name.partition(".")[0] for name in module.imports()} & BANNED_IN_PURE_CODE
        )
        for module in modules()
        if _is_pure(module)
    }
    assert wrong
    assert not {name: banned for name, banned in wrong.items() if banned}


def test_no_modules_import_each_other() -> None:
    """Imports for typing and imports inside functions count too."""
    public = {"woodpecker", "woodpecker.blocking", "woodpecker.streaming"}
    graph = {module.name: module.imports() - public - {module.name} for module in modules()}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        pytest.fail(" is imported by ".join(error.args[1]))


def test_adapters_do_not_import_each_other() -> None:
    wrong = []
    for module in modules():
        mine = _adapter_of(module.name)
        if mine is None:
            continue
        others = {_adapter_of(name) for name in module.imports()} - {None, mine}
        wrong += [(module.name, other) for other in others]
    assert not wrong


def test_the_package_needs_nothing_that_only_a_clone_has() -> None:
    """Child processes name their module in a string, which is no import."""
    named = re.compile(r"""["'](tests|benchmarks)\.\w""")
    assert not [
        module.name
        for module in modules()
        if {name.partition(".")[0] for name in module.imports()} & {"tests", "benchmarks"}
        or named.search(module.text)
    ]


def test_only_benchmarks_and_the_test_broker_import_the_tools_for_tests() -> None:
    allowed = (
        "woodpecker.testing",
        "woodpecker.cli.dev.kafka",
        "woodpecker.bench.servers",
        "woodpecker.bench.company",
        "woodpecker.bench.distant.kafka",
        "woodpecker.bench.distant.members",
        "woodpecker.bench.distant.model",
    )
    assert not [
        module.name
        for module in modules()
        if not module.name.startswith(allowed)
        and any(name.startswith("woodpecker.testing") for name in module.imports())
    ]


PARENTS = {f"woodpecker.{name}" for name in ("base", "base.security", "log", "streaming")}
LOAD_CORE = """
import importlib, pkgutil, sys, types
for name in ("woodpecker", "woodpecker.streaming"):
    package = types.ModuleType(name)  # stands in for __init__.py, which imports the clients
    package.__path__ = [sys.argv[1] + "/" + name.replace(".", "/")]
    sys.modules[name] = package
before = set(sys.modules)
core = importlib.import_module(sys.argv[2])
names = [info.name for info in pkgutil.walk_packages(core.__path__, sys.argv[2] + ".")]
for name in names:
    importlib.import_module(name)
loaded = {name.partition(".")[0] for name in set(sys.modules) - before}
ours = sorted(name for name in sys.modules if name.startswith("woodpecker."))
print(",".join(sorted(loaded)), "|", ",".join(ours))
"""


@pytest.mark.integration
@pytest.mark.parametrize(
    ("package", "some"),
    [("woodpecker.log.rules", "manifest"), ("woodpecker.streaming.core", "values")],
)
def test_loading_a_core_loads_nothing_impure(package: str, some: str) -> None:
    """What a file does not import may still come through another: look at what is really loaded."""
    done = subprocess.run(
        [sys.executable, "-I", "-c", LOAD_CORE, str(SRC), package],
        capture_output=True, text=True, check=True, timeout=60,
    )  # fmt: skip
    loaded, ours = (part.strip().split(",") for part in done.stdout.split("|"))
    assert f"{package}.{some}" in ours
    assert all(name.startswith(PURE) for name in set(ours) - PARENTS)
    impure = {"asyncio", "logging", "random", "secrets", "socket", "sqlite3", "ssl", "threading"}
    assert not impure & set(loaded)
    assert set(loaded) <= {*sys.stdlib_module_names, "woodpecker", "msgspec", "typing_extensions"}
