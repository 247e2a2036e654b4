"""The examples in the manuals of earlier releases work with today's code.

Each release's own tests run them and judge their output, in a tree whose source is today's.
"""

import subprocess
import sys
import xml.etree.ElementTree as ET

import pytest
from tests.integration.released_kit import unpack
from tests.processes import SRC, clean_env

# The other tests of a manual compare its lists with the code, which has grown since.
EXAMPLES = [
    "docs/test_channels.py",
    "docs/test_cluster.py",
    "docs/test_commands.py::test_commands_and_flags_are_there",
    "docs/test_compaction.py",
    "docs/test_from_kafka.py",
    "docs/test_key_value_store.py",
    "docs/test_logs.py",
    "docs/test_monitoring.py::test_named_metrics_exist",
    "docs/test_monitoring.py::test_the_program",
    "docs/test_package.py::test_documented_names_for_tests_go_on_working",
    "docs/test_queues.py",
    "docs/test_readme.py",
    "docs/test_recovery.py",
    "docs/test_tables.py",
    "docs/test_tutorial.py",
    "iceberg/test_sink_changes.py::test_the_python_block_of_the_manual",
    "iceberg/test_sink_changes.py::test_the_commands_of_the_manual_and_the_status",
    "kafka/test_fixture.py::test_the_manual_and_a_run_that_does_not_use_the_fixture",
    "unit/mirror/test_client_config.py::test_the_manuals_file_is_read_however_it_was_saved",
    "unit/mirror/test_token_logins.py::test_the_manuals_files_are_read",
]
SINCE_E1953CC0 = [
    "iceberg/test_sink_widening.py::test_prices_with_cents_after_a_whole_one_and_the_query_of_the_manual",
    "kafka/test_fixture.py::test_the_manuals_configuration_and_markers",
]
# Since 0.3.0, docs/test_cluster.py also runs the guide to security.
SECURITY = "docs/test_security.py"
RELEASES = {
    "e1653240": [*EXAMPLES, SECURITY],
    "e1953cc0": [*EXAMPLES, SECURITY, *SINCE_E1953CC0],
    "06ecce13": [
        *EXAMPLES,
        *SINCE_E1953CC0,
        "docs/test_autoscaling.py::test_a_stopped_member_disappears_and_its_name_is_used_again",
        "docs/test_mirror.py",
        "docs/test_readme_on_a_bucket.py",
    ],
}
# 0.4.0 moved the tests of Iceberg.
RELEASES["c91a35ef"] = [
    one.replace("iceberg/", "integration/iceberg/") for one in RELEASES["06ecce13"]
]
RELEASES["b1a14c03"] = RELEASES["c91a35ef"]
RELEASES["a67b9443"] = [
    *RELEASES["b1a14c03"],
    "docs/test_channel_replicas.py",
    "docs/test_vector_store.py",
]


@pytest.mark.slow
@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("release", RELEASES)
def test_the_examples_of_an_earlier_manual(release, tmp_path):
    tree, report = tmp_path / release, tmp_path / "report.xml"
    unpack(release, tree, ".", ":(exclude)src")
    (tree / "src").symlink_to(SRC)
    # This test of 0.2.0 forbids new JSON fields, although only the old ones are promised.
    [strict] = tree.glob("tests/**/test_sink_changes.py")
    strict.write_bytes(strict.read_bytes().replace(b"found.keys() == {", b"found.keys() >= {"))
    # This one forbids warnings, and reading with old metadata now gives one.
    quiet = tree / "tests/docs/test_recovery.py"
    if release in ("e1653240", "e1953cc0", "06ecce13"):
        quiet.write_bytes(quiet.read_bytes().replace(b"run(RESCUE)", b"run('exec 2>&1;' + RESCUE)"))
    # The upgrade step for scripts: without a terminal, a deletion needs --yes.
    quiet.write_bytes(quiet.read_bytes().replace(b'delete orders"', b'delete orders --yes"'))
    # No manual shows this line for people, which now names the last seq as `append` does.
    readme = tree / "tests/docs/test_readme.py"
    readme.write_bytes(readme.read_bytes().replace(b"{first + 2} (exclusive)", b"{first + 1}, "))
    options = [f"--tier={tier}" for tier in ("fast", "integration", "deep", "slow")]
    options += ["-v", "--tb=short", f"--basetemp={tmp_path / 'tmp'}", f"--junitxml={report}"]
    with (output := tmp_path / "output.txt").open("wb") as file:
        done = subprocess.run(
            [sys.executable, "-m", "pytest", *options, *(f"tests/{one}" for one in RELEASES[release])],
            cwd=tree, env=clean_env(WOODPECKER_NO_SKIPS="1"), stdout=file, stderr=file, check=False,
        )  # fmt: skip
    assert done.returncode == 0, output.read_text(encoding="utf-8")[-20_000:]
    ran = [
        f"{case.get('classname').replace('.', '/')}.py::{case.get('name')}"
        for case in ET.parse(report).iter("testcase")
    ]
    assert not [one for one in RELEASES[release] if not any(one in name for name in ran)]
