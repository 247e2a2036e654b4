"""The steps of docs/guides/mirror.md. The test broker is the source; tests/kafka has real ones."""

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from tests.docs.pages import blocks

pytestmark = pytest.mark.integration


@pytest.mark.slow
def test_a_move(woodpecker_kafka, shell):
    check, copy, status, promote, *_ = blocks("docs/guides/mirror.md", "sh")
    source = {"bootstrap.servers": woodpecker_kafka.bootstrap_servers}
    producer = Producer(source)
    producer.produce("orders", b"paid")
    assert producer.flush(60) == 0
    with Consumer(source | {"group.id": "billing"}) as group:
        group.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
    (shell.directory / "source.properties").write_text("security.protocol=PLAINTEXT\n")
    shell.moves["kafka-1:9092"] = woodpecker_kafka.bootstrap_servers
    shell.move_ports(9092, 1)
    shell.serve("woodpecker up --port 0 --kafka 127.0.0.1:9092", bool)

    script = f"""
        trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT
        exec 2>&1
        {check}
        {copy.strip()} &
        until {status.strip()} | grep 'billing.*caught up'; do ((SECONDS < 120)); sleep 0.5; done
        {promote}
        wait $!
        woodpecker produce orders -m packed
    """
    shell.run(script, ("bash", "-e"), timeout_s=200)

    assert shell.run("woodpecker consume orders") == "paid\npacked\n"
    here = {"bootstrap.servers": shell.text("127.0.0.1:9092"), "group.id": "billing"}
    with Consumer(here) as group:
        assert group.committed([TopicPartition("orders", 0)], timeout=30)[0].offset == 1
