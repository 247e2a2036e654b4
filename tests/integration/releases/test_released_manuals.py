"""The examples in the promised manual work with today's code, after the changelog's upgrade steps.

That commit's tests of its manual run them and judge their output. The source, the chart and the other
tests, with their kits, are today's.
"""

import shutil
import subprocess
import sys

import pytest
from tests.docs.pages import FENCE
from tests.integration.released_kit import unpack
from tests.processes import SRC, clean_env

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1_200)]

PROMISED = "5f57c6de4"
TODAYS = ["src", "benchmarks", "deploy/helm"]
# Other tests could fill the cores, which this guide would report as a second cause.
ALONE = "docs/test_slow.py"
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
    "integration/iceberg/test_sink_changes.py::test_the_python_block_of_the_manual": "iceberg",
    "integration/iceberg/test_sink_changes.py::test_the_commands_of_the_manual_and_the_status": "iceberg",
    "integration/iceberg/test_sink_widening.py::test_prices_with_cents_after_a_whole_one_and_the_query_of_the_manual": "sinks",
    "kafka/test_fixture.py::test_the_manual_and_a_run_that_does_not_use_the_fixture": "test-broker",
    "kafka/test_fixture.py::test_the_manuals_configuration_and_markers": "test-broker",
    "kafka/test_mirror_streams.py::test_its_output_is_exact[stopped]": "mirror",
    "kafka/test_mirror_undo.py": "mirror-undo",
    "unit/tools/mirror/test_client_config.py::test_the_manuals_file_is_read_however_it_was_saved": "mirror-sources",
    "unit/tools/mirror/test_token_logins.py::test_the_manuals_files_are_read": "mirror-sources",
}
# The changelog's upgrade steps, as replacements in that tree: the file, the old text and the new.
UPGRADE_STEPS = [
    # A restored store with users waits for their confirmation.
    ("tests/docs/test_cluster.py", r"\n{restore}", r"\n{restore.strip()} --confirm-users"),
    # A change that makes messages expire asks.
    ("docs/guides/slow.md", "--retention-bytes 10MB", "--retention-bytes 10MB --yes"),
    # A log's replica trims only if it is asked to.
    ("examples/key_value_store.py", 'name="state",', 'name="state", trim=not read_only,'),
    # A new grant to read no longer covers the groups of those names.
    (
        "docs/guides/lost-metadata.md",
        "'orders*' > shop.key",
        "'orders*' --use 'orders*' > shop.key",
    ),
]


@pytest.fixture(scope="module")
def tree(tmp_path_factory):
    tree = tmp_path_factory.mktemp(PROMISED)
    shutil.copytree(
        SRC.parent / "tests", tree / "tests", ignore=shutil.ignore_patterns("__pycache__")
    )
    shutil.rmtree(tree / "tests/docs")
    unpack(PROMISED, tree, ".", *(f":(exclude){one}" for one in ("tests", *TODAYS)))
    unpack(PROMISED, tree, "tests/docs")
    shutil.copy(SRC.parent / "pyproject.toml", tree)
    for name in TODAYS:
        (tree / name).symlink_to(SRC.parent / name)
    for name, old, new in UPGRADE_STEPS:
        text = (tree / name).read_text(encoding="utf-8")
        assert old in text, name
        (tree / name).write_text(text.replace(old, new), encoding="utf-8")
    return tree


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
    with (output := tmp_path / "output.txt").open("wb") as file:
        done = subprocess.run(
            [sys.executable, "-m", "pytest", *options, f"tests/{test}"],
            cwd=tree, env=clean_env(WOODPECKER_NO_SKIPS="1"), stdout=file, stderr=file, check=False,
        )  # fmt: skip
    assert done.returncode == 0, output.read_text(encoding="utf-8")[-20_000:]
