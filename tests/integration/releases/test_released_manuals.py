"""The examples in the promised manual work with today's code, after the changelog's upgrade steps.

That commit's tests of the manual run them and judge their output. The source and the other tests,
with their kits, are today's.
"""

import shutil
import subprocess
import sys
import xml.etree.ElementTree as ET

import pytest
from tests.integration.released_kit import unpack
from tests.processes import SRC, clean_env

PROMISED = "3666d85c"
# The other tests of a manual compare its lists with the code, which has grown since.
EXAMPLES = [
    "docs/test_autoscaling.py::test_a_stopped_member_disappears_and_its_name_is_used_again",
    "docs/test_channel_replicas.py",
    "docs/test_channels.py",
    "docs/test_cluster.py",
    "docs/test_commands.py::test_commands_and_flags_are_there",
    "docs/test_compaction.py",
    "docs/test_from_kafka.py",
    "docs/test_key_value_store.py",
    "docs/test_logs.py",
    "docs/test_mirror.py",
    "docs/test_monitoring.py::test_named_metrics_exist",
    "docs/test_monitoring.py::test_the_program",
    "docs/test_queues.py",
    "docs/test_readme.py",
    "docs/test_readme_on_a_bucket.py",
    "docs/test_recovery.py",
    "docs/test_tables.py",
    "docs/test_tutorial.py",
    "docs/test_vector_store.py",
    "integration/iceberg/test_sink_changes.py::test_the_python_block_of_the_manual",
    "integration/iceberg/test_sink_changes.py::test_the_commands_of_the_manual_and_the_status",
    "kafka/test_fixture.py::test_the_manual_and_a_run_that_does_not_use_the_fixture",
    "unit/tools/mirror/test_client_config.py::test_the_manuals_file_is_read_however_it_was_saved",
    "unit/tools/mirror/test_token_logins.py::test_the_manuals_files_are_read",
    "integration/iceberg/test_sink_widening.py::test_prices_with_cents_after_a_whole_one_and_the_query_of_the_manual",
    "kafka/test_fixture.py::test_the_manuals_configuration_and_markers",
]
# The internal modules that those tests import, and where they are now.
MOVED = {
    "woodpecker.core.": "woodpecker.log.rules.",
    "woodpecker.host.": "woodpecker.base.host.",
    "woodpecker.logstore import": "woodpecker.log.journal import",
    "woodpecker.testing.servers.certificates": "tests.kit.servers.certificates",
    "woodpecker.testing.servers.etcd": "tests.kit.servers.etcd",
}
# The changelog's upgrade steps, as replacements in that tree: the file, the old text and the new.
UPGRADE_STEPS = [
    ("docs/guides/database.md", "load=load,", 'name="state", load=load,'),
    ("docs/guides/database.md", "$name-state --yes", "$name-state --force --yes"),
    ("docs/guides/logs.md", "load=load)", 'name="state", load=load)'),
    ("docs/reference/channel-replicas.md", "load=load,", 'name="state", load=load,'),
    ("examples/key_value_store.py", "load=self._load,", 'name="state", load=self._load,'),
    ("examples/vector_store.py", "load=self._load,", 'name="state", load=self._load,'),
    ("tests/docs/test_vector_store.py", ", load=", ', name="state", load='),
    ("tests/docs/test_vector_store.py", "lambda file: file.read(),", "lambda _: None,"),
    ("tests/docs/test_vector_store.py", '"node": "read"', '"node": "read manage"'),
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
    ("docs/reference/sinks.md", "coalesce(total, ", "coalesce(total_long, "),
    (
        "tests/docs/test_recovery.py",
        'warning, entry = shell.run(f"{rescue} 2>&1")',
        'entry, warning = shell.run(f"{rescue} 2>&1 || test $? = 14")',
    ),
    ("tests/docs/test_recovery.py", '"may be missing" in warning', '"older than" in warning'),
    ("tests/docs/test_recovery.py", 'delete orders"', 'delete orders --yes"'),
]


@pytest.mark.slow
@pytest.mark.timeout(1_200)
def test_the_examples_of_the_promised_manual(tmp_path):
    tree, report = tmp_path / PROMISED, tmp_path / "report.xml"
    shutil.copytree(
        SRC.parent / "tests", tree / "tests", ignore=shutil.ignore_patterns("__pycache__")
    )
    shutil.rmtree(tree / "tests/docs")
    unpack(PROMISED, tree, ".", ":(exclude)src", ":(exclude)tests")
    unpack(PROMISED, tree, "tests/docs")
    shutil.copy(SRC.parent / "pyproject.toml", tree)
    (tree / "benchmarks").symlink_to(SRC.parent / "benchmarks")
    for path in (tree / "tests/docs").glob("*.py"):
        text = path.read_text(encoding="utf-8")
        for old, new in MOVED.items():
            text = text.replace(old, new)
        path.write_text(text, encoding="utf-8")
    (tree / "src").symlink_to(SRC)
    for name, old, new in UPGRADE_STEPS:
        text = (tree / name).read_text(encoding="utf-8")
        assert old in text, name
        (tree / name).write_text(text.replace(old, new), encoding="utf-8")
    options = [f"--tier={tier}" for tier in ("fast", "integration", "deep", "slow")]
    options += ["-v", "--tb=short", f"--basetemp={tmp_path / 'tmp'}", f"--junitxml={report}"]
    with (output := tmp_path / "output.txt").open("wb") as file:
        done = subprocess.run(
            [sys.executable, "-m", "pytest", *options, *(f"tests/{one}" for one in EXAMPLES)],
            cwd=tree, env=clean_env(WOODPECKER_NO_SKIPS="1"), stdout=file, stderr=file, check=False,
        )  # fmt: skip
    assert done.returncode == 0, output.read_text(encoding="utf-8")[-20_000:]
    ran = [
        f"{case.get('classname').replace('.', '/')}.py::{case.get('name')}"
        for case in ET.parse(report).iter("testcase")
    ]
    assert not [one for one in EXAMPLES if not any(one in name for name in ran)]
