"""No command prints the key that a bucket's URL holds, whether it succeeds or fails."""

import uuid

from tests.unit.cli.kit import Cli

LINES = (
    "log list", "log create a", "log describe a", "log describe b", "log delete a", "status",
    "config explain", "group list", "channel list", "repair --dry-run", "backup {place}",
    "-o json backup {place}", "backups verify {place}", "restore {place}", "backup {store}",
    "backups list {store}", "log list --buffer {store}", "log list --metadata {store}",
    "log list --store {store}&unknown=1", "log list {store}",
)  # fmt: skip


def test_output_and_tracebacks_hide_the_key(seaweed):
    keys = f"access_key_id={seaweed.ACCESS_KEY}&secret_access_key={seaweed.SECRET_KEY}"
    store, place = (f"{seaweed.url(prefix=uuid.uuid4().hex)}&{keys}" for _ in range(2))
    cli = Cli(store)
    for line in LINES:
        done = cli("--debug", *line.format(store=store, place=place).split())
        assert done.output and seaweed.SECRET_KEY not in done.output, line
    assert cli.ok("log", "list") == b"a\n"
