"""The commands of docs/guides/recovery.md, as they are printed."""

import json

import pytest
from confluent_kafka import Consumer, TopicPartition
from tests.docs.conftest import Shell
from tests.docs.pages import blocks

pytestmark = pytest.mark.integration

BACK_UP, _, BRING_BACK, RESCUE = blocks("docs/guides/recovery.md", "sh")


def test_lost_metadata(shell: Shell) -> None:
    shell.run("""
        export WOODPECKER_STORE=/tmp/woodpecker-lost
        woodpecker log create orders
        printf 'paid\\npacked\\n' | woodpecker append orders
        echo shipped | woodpecker append orders
        woodpecker log gc
        rm $WOODPECKER_STORE/metadata.sqlite*
    """)
    shell.run(RESCUE)
    found = shell.run("woodpecker --store /tmp/woodpecker-lost read orders")
    assert found.splitlines() == ["paid", "packed", "shipped"]


def test_old_metadata_can_be_read_but_not_with_success(shell: Shell) -> None:
    shell.env["WOODPECKER_STORE"] = shell.text("/tmp/woodpecker-lost")
    shell.run("""
        woodpecker log create orders
        echo paid | woodpecker append orders
        mkdir /tmp/woodpecker-old && cp $WOODPECKER_STORE/metadata.sqlite* /tmp/woodpecker-old
        echo shipped | woodpecker append orders
        rm $WOODPECKER_STORE/metadata.sqlite* && cp /tmp/woodpecker-old/* $WOODPECKER_STORE
    """)
    rescue = "WOODPECKER_READ_ONLY=true woodpecker read orders"
    entry, error, code = shell.run(f"{rescue} 2>&1 || echo $?").splitlines()
    assert (entry, code) == ("paid", "14")
    assert "older than the data" in error and "woodpecker repair" in error
    for refused in ("woodpecker read orders", f"{rescue} --follow"):
        assert "older than the data" in shell.run(refused, code=14)


@pytest.mark.slow
def test_a_deleted_channel_comes_back_with_its_offsets(shell: Shell) -> None:
    def messages():
        lines = shell.run("woodpecker consume orders --format jsonl").splitlines()
        return sorted((m["partition"], m["offset"], m["payload"]) for m in map(json.loads, lines))

    for port in (7300, 9092):
        shell.move_ports(port, 1)
    shell.env["WOODPECKER_STORE"] = shell.text("/tmp/woodpecker-service")
    shell.serve("woodpecker up --workers 1 --port 7300 --kafka 127.0.0.1:9092", is_ready)
    shell.run("""
        woodpecker channel create orders --partitions 2
        seq 5 | woodpecker produce orders:0
        seq 3 | woodpecker produce orders:1
        woodpecker log create audit
        echo checked | woodpecker append audit
    """)
    options = {"bootstrap.servers": shell.text("127.0.0.1:9092"), "group.id": "billing"}
    with Consumer(options) as group:
        group.commit(offsets=[TopicPartition("orders", 0, 4)], asynchronous=False)
    before = messages()
    shell.moves["s3://backups/wal"] = f"file://{shell.directory}/backups"
    shell.run(BACK_UP)
    shell.run("woodpecker channel delete orders --yes")
    shell.run(
        f"exec 2>&1\n{BRING_BACK}woodpecker restore s3://backups/wal --log audit=audit-monday"
    )
    shell.run("echo 4 | woodpecker produce orders:1")
    assert messages() == [*before, (1, 3, "4")]
    with Consumer(options) as group:
        assert group.committed([TopicPartition("orders", 0)], timeout=30)[0].offset == 4
    assert len(shell.run("woodpecker consume orders-monday").splitlines()) == len(before)
    assert shell.run("woodpecker read audit-monday") == "checked\n"


def is_ready(line: str) -> bool:
    return "ready" in line
