"""The examples in released manuals work with today's code, after the changelog's upgrade steps.

Each commit's tests of its manual run them and judge their output. The source, the chart and the other
tests, with their kits, are today's.
"""

import re
import shutil
import subprocess
import sys

import pytest
from tests.docs.pages import FENCE
from tests.integration.released_kit import NEWEST, unpack
from tests.processes import SRC, clean_env

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200)]

PROMISED = "3666d85c"
TODAYS = ["src", "benchmarks", "deploy/helm"]
# Other tests could fill the cores, which this guide would report as a second cause.
ALONE = "docs/test_slow.py"
# This example never closes the catalog that it opens with PyIceberg, of which Python now warns.
UNCLOSED = "integration/iceberg/test_sink_changes.py::test_the_python_block_of_the_manual"
# The tests that run examples, each with the names of the pages that it takes them from. The other
# tests of a manual compare its lists with the code, which has grown since.
EXAMPLES = {
    "docs/test_autoscaling.py": "autoscaling",
    "docs/test_channel_replicas.py": "channel-replicas",
    "docs/test_channels.py": "channels",
    "docs/test_cluster.py": "cluster lost-metadata members modes monitoring operations security upgrading",
    "docs/test_commands.py::test_commands_and_flags_are_there": "",
    "docs/test_compaction.py": "retention",
    "docs/test_from_kafka.py": "from-kafka",
    "docs/test_key_value_store.py": "",
    "docs/test_kubernetes.py": "kubernetes",
    "docs/test_logs.py": "logs log-details",
    "docs/test_mirror.py": "mirror",
    "docs/test_monitoring.py::test_named_metrics_exist": "",
    "docs/test_monitoring.py::test_the_program": "metrics",
    "docs/test_queues.py": "queues",
    "docs/test_readme.py": "README",
    "docs/test_readme_on_a_bucket.py": "README",
    "docs/test_recovery.py": "recovery",
    ALONE: "slow",
    "docs/test_tables.py": "tables",
    "docs/test_tutorial.py": "tutorial",
    "docs/test_vector_store.py": "README database",
    "integration/console/test_console_proxy.py": "console",
    UNCLOSED: "iceberg",
    "integration/iceberg/test_sink_changes.py::test_the_commands_of_the_manual_and_the_status": "iceberg",
    "integration/iceberg/test_sink_widening.py::test_prices_with_cents_after_a_whole_one_and_the_query_of_the_manual": "sinks",
    "kafka/test_fixture.py::test_the_manual_and_a_run_that_does_not_use_the_fixture": "test-broker",
    "kafka/test_fixture.py::test_the_manuals_configuration_and_markers": "test-broker",
    "kafka/test_mirror_streams.py::test_its_output_is_exact[stopped]": "mirror",
    "kafka/test_mirror_undo.py": "mirror-undo",
    "unit/tools/mirror/test_client_config.py::test_the_manuals_file_is_read_however_it_was_saved": "mirror-sources",
    "unit/tools/mirror/test_token_logins.py::test_the_manuals_files_are_read": "mirror-sources",
}
# The internal modules that those tests import, and where they are now.
MOVED = {
    "tests.costs.memory.": "benchmarks.memory.",
    "woodpecker.core.": "woodpecker.log.rules.",
    "woodpecker.host.": "woodpecker.base.host.",
    "woodpecker.logstore import": "woodpecker.log.journal import",
    "woodpecker.runtime.": "woodpecker.base.runtime.",
    "woodpecker.testing.servers.certificates": "tests.kit.servers.certificates",
    "woodpecker.testing.servers.etcd": "tests.kit.servers.etcd",
}
# Two of them pipe blocks into ``python -m asyncio``, which since 3.14 takes each piped line for a
# whole statement. They paste on a terminal instead, as today's tests do.
PIPING = re.compile(r"    done = subprocess\.run\(\n.*?\.splitlines\(\)\n", re.DOTALL)
PASTING = {
    "test_logs.py": """    blocks = [*pages.blocks(PAGE, "python"), "await client.close()"]
    printed = paste([one.replace("/tmp/woodpecker-", f"{tmp_path}/") for one in blocks], environ)
""",
    "test_vector_store.py": "    return paste(list(map(shell.text, blocks)), shell.env)\n",
}
# The changelog's upgrade steps, as replacements in that tree: the file, the old text and the new.
UPGRADE_STEPS = [
    # A replica with `save` or `load` needs a `name`, and its `load` returns None.
    ("docs/guides/database.md", "load=load,", 'name="state", load=load,'),
    ("docs/guides/logs.md", "load=load)", 'name="state", load=load)'),
    ("docs/reference/channel-replicas.md", "load=load,", 'name="state", load=load,'),
    ("examples/key_value_store.py", "load=self._load,", 'name="state", load=self._load,'),
    ("examples/vector_store.py", "load=self._load,", 'name="state", load=self._load,'),
    ("tests/docs/test_vector_store.py", ", load=", ', name="state", load='),
    ("tests/docs/test_vector_store.py", "lambda file: file.read(),", "lambda _: None,"),
    # A node that saves needs `manage`.
    ("tests/docs/test_vector_store.py", '"node": "read"', '"node": "read manage"'),
    # `log delete` refuses a log with snapshots of channels.
    ("docs/guides/database.md", "$name-state --yes", "$name-state --force --yes"),
    # A replica has no subscription, and `replica delete` removes it with its snapshots.
    (
        "tests/docs/test_channel_replicas.py",
        """        (name,) = {one.name for one in await rows.subscriptions()}
        assert f"woodpecker subscription delete rows {name}\\n" in commands
        await rows.delete_subscription(name)
""",
        """        await rows.delete_replica("state", force=True)\n""",
    ),
    (
        "tests/docs/test_channel_replicas.py",
        """    assert "cannot start" in cli.fails(14, "log", "verify", "rows-state")
    cli.ok(*shlex.split(commands.splitlines()[-1])[1:])
""",
        "",
    ),
    # A sink renames a column that lacks some of its numbers.
    ("docs/reference/sinks.md", "coalesce(total, ", "coalesce(total_long, "),
    # `read` fails if it lacks part of the log.
    (
        "tests/docs/test_recovery.py",
        'warning, entry = shell.run(f"{rescue} 2>&1")',
        'entry, warning = shell.run(f"{rescue} 2>&1 || test $? = 14")',
    ),
    ("tests/docs/test_recovery.py", '"may be missing" in warning', '"older than" in warning'),
    # `channel delete` fails without a terminal.
    ("tests/docs/test_recovery.py", 'delete orders"', 'delete orders --yes"'),
]


@pytest.fixture(scope="module", params=[PROMISED, NEWEST])
def tree(request, tmp_path_factory):
    tree = tmp_path_factory.mktemp(commit := request.param)
    shutil.copytree(
        SRC.parent / "tests", tree / "tests", ignore=shutil.ignore_patterns("__pycache__")
    )
    shutil.rmtree(tree / "tests/docs")
    unpack(commit, tree, ".", *(f":(exclude){one}" for one in ("tests", *TODAYS)))
    unpack(commit, tree, "tests/docs")
    shutil.copy(SRC.parent / "pyproject.toml", tree)
    for name in TODAYS:
        (tree / name).symlink_to(SRC.parent / name)
    if commit == PROMISED:
        upgrade(tree)
    return tree


def upgrade(tree):
    for path in (tree / "tests/docs").glob("*.py"):
        text = path.read_text(encoding="utf-8")
        for old, new in MOVED.items():
            text = text.replace(old, new)
        if path.name in PASTING:
            text = PIPING.sub(PASTING[path.name], text, count=1)
            text += "\nfrom os import environ\nfrom tests.docs.repl import paste\n"
        path.write_text(text, encoding="utf-8")
    shutil.copy(SRC.parent / "tests/docs/repl.py", tree / "tests/docs")
    for name, old, new in UPGRADE_STEPS:
        text = (tree / name).read_text(encoding="utf-8")
        assert old in text, name
        (tree / name).write_text(text.replace(old, new), encoding="utf-8")


def test_the_readme_and_every_guide_have_a_test(tree):
    guides = [tree / "README.md", *tree.glob("docs/guides/*.md")]
    with_examples = {one.stem for one in guides if FENCE.search(one.read_text(encoding="utf-8"))}
    assert len(with_examples) > 10
    assert with_examples <= set(" ".join(EXAMPLES.values()).split())


@pytest.mark.parametrize(
    "test",
    [pytest.param(one, id=one, marks=[pytest.mark.alone] * (one == ALONE)) for one in EXAMPLES],
)
def test_the_examples_of_a_released_manual(test, tree, tmp_path):
    options = [f"--tier={tier}" for tier in ("fast", "integration", "deep", "slow")]
    options += ["-v", "--tb=short", f"--basetemp={tmp_path / 'tmp'}"]
    if test == UNCLOSED:
        options += ["-W", "ignore:unclosed database:ResourceWarning"]
    with (output := tmp_path / "output.txt").open("wb") as file:
        done = subprocess.run(
            [sys.executable, "-m", "pytest", *options, f"tests/{test}"],
            cwd=tree, env=clean_env(WOODPECKER_NO_SKIPS="1"), stdout=file, stderr=file, check=False,
        )  # fmt: skip
    assert done.returncode == 0, output.read_text(encoding="utf-8")[-20_000:]
