"""Nothing that a test does to its own process affects its broker, and no process outlives it."""

import asyncio
import datetime as dt
import gc
import multiprocessing
import os
import socket
import subprocess
import sys
from contextlib import ExitStack, nullcontext
from unittest import mock

import psutil
import pytest
import time_machine
from aiokafka import AIOKafkaProducer
from freezegun import freeze_time
from tests.kafka.test_broker_for_tests import WAIT_S, address_of, producer_of, values
from tests.kafka.test_mirror import until
from tests.processes import running

import woodpecker as wp
from woodpecker.testing.kafka import KafkaBroker
from woodpecker.testing.kafka_host.link import shared_host

# Both this process and its brokers' keep running. The fork holds their pipe open.
KILLED = """
import os, sys, time
from woodpecker.testing.kafka import KafkaBroker

broker = KafkaBroker().start()
child = os.fork() if sys.argv[1] == "fork" else -1
if child:
    print(child, flush=True)
time.sleep(600)
"""
UNDER_GEVENT = """
from gevent import monkey, spawn_later
monkey.patch_all()
from woodpecker.testing.kafka import KafkaBroker
from confluent_kafka import Producer

with KafkaBroker() as broker:
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    spawn_later(0.1, producer.produce, "t", b"1")
    broker.records("t", at_least=1, timeout_s=60)
"""


def patched(*names):
    stack = ExitStack()
    for name in names:
        stack.enter_context(mock.patch(name, side_effect=AssertionError(f"{name} was called")))
    return stack


DISTURBANCES = {
    "sleeps": lambda: patched("asyncio.sleep", "time.sleep"),
    "system": lambda: patched("socket.socket", "subprocess.Popen", "threading.Thread", "os.getpid"),
    "freezegun": lambda: freeze_time("2020-01-01"),
    "the past": lambda: time_machine.travel(dt.datetime(2020, 1, 1, tzinfo=dt.UTC)),
    "the future": lambda: time_machine.travel(dt.datetime(2090, 1, 1, tzinfo=dt.UTC), tick=False),
}


def send(broker, value):
    producer = producer_of(broker)
    producer.produce("t", value)
    assert producer.flush(WAIT_S) == 0


def use(broker):
    broker.create_topic("t", config={"retention.ms": 3_600_000})
    send(broker, b"1")
    broker.restart()
    send(broker, b"2")
    assert values(broker, at_least=2) == [b"1", b"2"]
    with pytest.raises(TimeoutError, match="has 2 of 3"):
        broker.records("t", at_least=3, timeout_s=0.05)


@pytest.mark.parametrize("name", DISTURBANCES)
def test_mocks_and_clocks_before_and_after_the_start(woodpecker_kafka, name):
    with DISTURBANCES[name]():
        use(woodpecker_kafka)
        with KafkaBroker() as later:
            use(later)


def send_and_close(broker):
    send(broker, b"from the child")
    assert values(broker) == [b"first", b"from the child"]
    broker.close()
    with KafkaBroker() as own:
        use(own)


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_a_forked_child_uses_the_broker_but_cannot_close_it(woodpecker_kafka):
    send(woodpecker_kafka, b"first")
    child = multiprocessing.get_context("fork").Process(
        target=send_and_close, args=[woodpecker_kafka]
    )
    child.start()
    child.join(WAIT_S)
    child.kill()
    assert child.exitcode == 0
    assert values(woodpecker_kafka) == [b"first", b"from the child"]


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
@pytest.mark.parametrize("method", ["fork", "spawn"])
@pytest.mark.parametrize("fault", ["restart", "drop_connections", "close"])
def test_connections_break_although_a_child_is_running(woodpecker_kafka, method, fault):
    with socket.create_connection(address_of(woodpecker_kafka.bootstrap_servers), WAIT_S) as client:
        send(woodpecker_kafka, b"the connection has been accepted by now")
        with multiprocessing.get_context(method).Pool(1) as pool:
            assert pool.apply(abs, [-1]) == 1
            getattr(woodpecker_kafka, fault)()
            assert client.recv(1) == b""


@pytest.mark.parametrize("clock", [nullcontext, freeze_time])
async def test_waiting_for_records_lets_the_loop_run(woodpecker_kafka, clock):
    async with AIOKafkaProducer(bootstrap_servers=woodpecker_kafka.bootstrap_servers) as producer:
        await producer.send("t", b"1")
        with pytest.raises(TimeoutError, match="wait_for_records"):
            woodpecker_kafka.records("t", at_least=1, timeout_s=0.05)
        (record,) = await woodpecker_kafka.wait_for_records("t", timeout_s=WAIT_S)
        assert record.value == b"1"
    with clock(), pytest.raises(TimeoutError, match=r"has 1 of 2 records after 0\.05 s$"):
        await woodpecker_kafka.wait_for_records("t", at_least=2, timeout_s=0.05)


def test_a_cancelled_wait_does_not_keep_the_loop_from_closing(woodpecker_kafka):
    waiting = woodpecker_kafka.wait_for_records("t", timeout_s=1e12)
    with pytest.raises(TimeoutError):
        asyncio.run(asyncio.wait_for(waiting, 0.1))


async def test_closing_ends_a_wait():
    with KafkaBroker() as broker:
        waiting = asyncio.create_task(broker.wait_for_records("t", timeout_s=1e12))
        await asyncio.sleep(0.05)
    with pytest.raises(wp.Closed):
        await waiting


def test_other_greenlets_run_while_a_call_waits():
    subprocess.run([sys.executable, "-c", UNDER_GEVENT], check=True, timeout=2 * WAIT_S)


def test_a_forgotten_broker_frees_its_port():
    _, port = address_of(KafkaBroker().start().bootstrap_servers)
    gc.collect()
    with KafkaBroker(port=port) as broker:
        send(broker, b"1")


def test_the_brokers_log_reaches_the_test(woodpecker_kafka, caplog):
    with socket.create_connection(address_of(woodpecker_kafka.bootstrap_servers), WAIT_S) as client:
        client.sendall(b"\0\0\0\1x")
        assert client.recv(1) == b""
    woodpecker_kafka.close()
    assert [one.name for one in caplog.records if "1 bytes" in one.message] == ["woodpecker.kafka"]


def hosts_of(pid):
    return [
        one for one in psutil.Process(pid).children() if "kafka_host" in "".join(one.cmdline()[:4])
    ]


def has_ended(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_a_killed_process_is_reported_and_replaced(monkeypatch):
    with KafkaBroker() as broker:
        # The exit code is not known until the last thread has ended, which can take a while.
        monkeypatch.setattr(shared_host()._process, "poll", lambda: None)
        (host,) = hosts_of(os.getpid())
        host.kill()
        until(lambda: has_ended(host))
        with pytest.raises(wp.Unavailable, match="has ended"):
            broker.records("t")
    with KafkaBroker() as broker:
        use(broker)


@pytest.mark.parametrize("how", ["alone", "fork"])
def test_no_process_outlives_a_killed_run(how):
    with running([sys.executable, "-c", KILLED, how], stdout=subprocess.PIPE) as run:
        fork = int(run.stdout.readline())
        try:
            (host,) = [one for one in hosts_of(run.pid) if one.pid != fork]
            run.kill()
            until(lambda: has_ended(host))
        finally:
            if fork > 0:
                psutil.Process(fork).kill()
