"""docs/reference/queues.md: programs and commands run as printed."""

import ast
import inspect
import json
import sys

import pytest
from tests.docs import pages

import woodpecker as wp
from woodpecker.streaming import Standalone

pytestmark = pytest.mark.integration

PAGE = "docs/reference/queues.md"


def test_the_idempotent_worker(shell):
    program, _ = pages.blocks(PAGE, "python", section="A worker")
    assert shell.run(program, (sys.executable,)) == "(750,)\n"


def test_the_arguments_for_a_cluster():
    _, snippet = pages.blocks(PAGE, "python", section="A worker")
    call = ast.parse(snippet).body[0].items[0].context_expr
    connect = inspect.signature(eval(ast.unparse(call.func)))
    assert connect.bind(*call.args, **{one.arg: one.value for one in call.keywords}).kwargs


def test_the_reasons_of_dead_letters():
    (query,) = pages.blocks(PAGE, "python", section="Dead letters")
    pytest.importorskip("duckdb", reason="pip install -e '.[dev]'")
    exec(query, names := {"wp": wp})
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        channel = client.create_channel("payments")
        with channel.producer() as producer:
            # Only Kafka's clients can repeat a header, so this goes around the constructor.
            message = wp.Message(b"job")
            message._properties = ((b"trace", b"1"), (b"trace", b"\xff"))
            producer.send(message)
        with channel.subscribe("w", shared=True, dead_letters="payments.failed") as jobs:
            jobs.reject(jobs.take(1), reason="no such account")
        letter = next(client.open_channel("payments.failed").consume("earliest"))
        assert letter.pairs[:2] == message.pairs
        assert names["count_reasons"](client) == {"no such account": 1}


async def test_batches(tmp_path, capsys):
    async with (
        wp.connect("memory://") as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        channel = await client.create_channel("orders")
        async with channel.producer() as producer:
            await producer.send_many([b"job"] * 600)
        snippets = pages.blocks(PAGE, "python", section="Finishing a message")
        await pages.run(snippets * 2, {"channel": channel}, tmp_path)
    assert capsys.readouterr().out.split() == ["500", "100"]


def test_the_handler_is_the_one_that_the_tutorial_runs():
    (handler,) = pages.blocks(PAGE, "python", section="Stopping a worker")
    assert any(handler in program for program in pages.blocks("docs/guides/tutorial.md", "python"))


def _administer(shell):
    """Continues on the server of ``test_the_commands``."""
    (redrive,) = pages.blocks(PAGE, "sh", section="Dead letters")
    (commands,) = pages.blocks(PAGE, "sh", section="Administration")
    store = "export WOODPECKER_STORE=/tmp/woodpecker-queues\n"
    describe = "woodpecker --output json subscription describe images other"
    *lines, last = shell.run(f"{store}{redrive}\n{commands}\n{describe} | tr -d '\\n'").splitlines()
    text = " ".join(" ".join(lines).split())
    assert "dead letters sent back to images: 0" in text
    assert "waiting 0 running 0 delayed 0 dead 0 workers 0 ack wait 30 s" in text.replace(":", "")
    assert "ack wait: 120 s, max deliveries: 10, dead letters: images.failed" in text
    assert "(shared) 2 0 0 0 0" in text
    found = json.loads(last)
    assert found["queue"]["waiting"] == found["lag"]["messages"] == 1
    assert found["partitions"][0]["queue"] == found["queue"]


@pytest.mark.slow
def test_the_commands(shell):
    serve, use = pages.blocks(PAGE, "sh", section="From a shell")
    shell.move_ports(7300, 1)
    shell.serve(serve, bool)
    other = "woodpecker subscribe images other"
    more = f"""
        {other} --shared --max 1 --ack none
        {other} --shared --max 1 --format jsonl --prefetch 5
        {other} --ack-wait-s 5 2>&1 || true
    """
    *_, first, second, unacknowledged, again, refused = shell.run(use + more).splitlines()
    assert (first, second, unacknowledged) == ("a.png", "b.png", "a.png")
    assert json.loads(again)["delivery_count"] == 2
    assert "--ack-wait-s needs --shared" in refused
    _administer(shell)
