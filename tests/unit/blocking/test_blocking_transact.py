"""The blocking ``transact`` runs its function in the replica's thread."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.unit.blocking.test_blocking_parity import blocking_client

import woodpecker as wp


def test_threads_of_two_replicas_lose_no_update():
    states, threads = ([], []), (set(), set())

    def count(number):
        def increment():
            threads[number].add(threading.current_thread())
            return wp.Message(b"%d" % len(states[number]), key="n")

        for _ in range(5):
            replicas[number].transact(producer, ["n"], increment)

    with blocking_client() as client:
        channel = client.create_channel("rows")
        with (
            channel.replica(states[0].extend) as first,
            channel.replica(states[1].extend) as second,
            channel.producer() as producer,
            ThreadPoolExecutor(4) as pool,
        ):
            replicas = first, second
            list(pool.map(count, (0, 1, 0, 1)))
        assert [int(one.payload) for one in channel.consume(end="tail")] == list(range(20))
    assert [len(own) for own in threads] == [1, 1]


def test_what_would_hang_or_never_run_is_refused():
    async def not_awaited():
        return None

    with blocking_client() as client, blocking_client() as other:
        channel = client.create_channel("rows")
        with channel.replica(len) as replica, channel.producer() as producer:
            with pytest.raises(wp.InvalidRequest, match="cannot await"):
                replica.transact(producer, ["n"], not_awaited)
            with pytest.raises(wp.InvalidRequest, match="own function"):
                replica.transact(producer, ["n"], lambda: replica.transact(producer, ["n"], list))
            with pytest.raises(wp.InvalidRequest, match="of the same client"):
                replica.transact(other.create_channel("rows").producer(), ["n"], list)


def test_a_service_refuses_the_url_of_a_store():
    with pytest.raises(wp.InvalidRequest, match=r"wp\.connect"):
        wp.streaming.Standalone("memory://")


def test_a_submitted_message_can_have_a_condition():
    with blocking_client() as client, client.create_channel("rows").producer() as producer:
        first = producer.send(b"", key="a")
        second = producer.submit(b"", key="b", unchanged_since=first, reads=["a"]).result()
        lost = producer.submit(b"", key="c", unchanged_since=first, reads=["b"])
        assert lost.exception().position == second


def test_threads_get_what_apply_returns_in_its_own_thread():
    def apply(messages):
        return [int(one.payload) ** 2 or ValueError("zero") for one in messages]

    with blocking_client() as client, blocking_client() as other, ThreadPoolExecutor(4) as pool:
        channel = client.create_channel("rows")
        with channel.replica(apply) as replica, channel.producer() as producer:
            squares = pool.map(lambda n: replica.execute(producer, b"%d" % n), range(1, 9))
            assert list(squares) == [n * n for n in range(1, 9)]
            with pytest.raises(ValueError, match="zero"):
                replica.execute(producer, b"0")
            with pytest.raises(wp.InvalidRequest, match="of the same client"):
                replica.execute(other.create_channel("rows").producer(), b"1")
