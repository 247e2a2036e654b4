"""A blocking replica says how far its state is without waiting for the client's event loop."""

import threading
import time

from tests.unit.blocking.test_blocking_parity import blocking_client

from woodpecker import blocking


def comes_true(condition):
    give_up_s = time.monotonic() + 20
    while not condition() and time.monotonic() < give_up_s:
        time.sleep(0.001)
    return condition()


def test_the_bookmark_has_a_list_as_soon_as_apply_has_returned():
    rows, is_applying, may_return = [], threading.Event(), threading.Event()

    def apply(messages):
        is_applying.set()
        may_return.wait(20)
        rows.extend(message.payload for message in messages)

    async def look_while_the_loop_stands_still():
        may_return.set()
        assert comes_true(lambda: replica.positions[0] > written)
        return replica.bookmark

    with blocking_client() as client:
        channel = client.create_channel("rows")
        with channel.replica(apply) as replica, channel.producer() as producer:
            written = producer.send(b"row")
            assert is_applying.wait(20)
            bookmark = replica._portal.call(look_while_the_loop_stands_still())
        with channel.replica(apply, resume=bookmark):
            assert rows == [b"row"]


def test_next_seq_of_a_log_moves_with_each_entry_of_a_batch():
    seen = []
    with blocking.connect("memory://") as store:
        log = store.create_log("rows")
        with (
            log.replica(lambda entry: seen.append((entry.seq, replica.next_seq))) as replica,
            log.open_writer() as writer,
        ):
            writer.append_many([b"a", b"b", b"c"])
            replica.catch_up()
    assert seen == [(0, 0), (1, 1), (2, 2)]
