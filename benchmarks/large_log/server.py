"""A real server, measured from outside. CPU times are those that Linux reports."""

import re
import socket
import struct
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

import psutil
from benchmarks.lasting.bucket import KEYS
from confluent_kafka import Producer
from tests.processes import COMMAND, clean_env, running

from woodpecker.base.host.ports import HOST, free_port

WAIT_S = 180
API_VERSIONS = struct.pack(">ihhih", 10, 18, 0, 1, 0)


def command(url, *words, text=""):
    done = subprocess.run(
        [*COMMAND, *words, "--store", url], input=text, env=clean_env(**KEYS),
        capture_output=True, text=True, check=False, timeout=WAIT_S,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextmanager
def repeating(work, every_s):
    """Calls ``work`` in a thread until the block ends."""
    over = Event()

    def repeat():
        while not over.wait(every_s):
            work()

    with ThreadPoolExecutor(1) as pool:
        thread = pool.submit(repeat)
        try:
            yield
        finally:
            over.set()
        thread.result()


@contextmanager
def serving(url, log: Path, *flags):
    kafka, http = free_port(), free_port()
    argv = [
        *COMMAND, "up", "--store", url, "--port", str(free_port()), "--kafka", f"{HOST}:{kafka}",
        "--http", f"{HOST}:{http}", *flags,
    ]  # fmt: skip
    env = clean_env(**KEYS, WOODPECKER_STREAMING_MEMORY_BYTES="2GiB")
    with running(argv, env=env, stdout=subprocess.DEVNULL, stderr=log) as process:
        try:
            yield Server(process.pid, kafka, http)
        finally:
            process.terminate()
            process.wait(WAIT_S)


class Server:
    def __init__(self, pid, kafka, http):
        self._pid, self._kafka, self._http = pid, kafka, http
        self.client = {
            "bootstrap.servers": f"{HOST}:{kafka}",
            "log_level": 0,
            "reconnect.backoff.max.ms": 200,
        }

    @contextmanager
    def producing(self):
        """Yields a producer and the latencies of its records, all of which must be confirmed."""
        waits_s, errors = [], []

        def note(error, message):
            errors.extend([error] if error else [])
            waits_s.append(message.latency())

        producer = Producer({**self.client, "linger.ms": 50, "on_delivery": note})
        yield producer, waits_s
        assert not producer.flush(WAIT_S), "some records were never confirmed"
        assert not errors, errors[0]

    @contextmanager
    def watching_pauses(self):
        """Yields the CPU times that the event loop used while a trivial request waited."""
        pauses_s = []

        def ask():
            before_s = self._loop_cpu_s()
            link.sendall(API_VERSIONS)
            assert link.recv(9_999)
            pauses_s.append(self._loop_cpu_s() - before_s)

        with socket.create_connection((HOST, self._kafka), WAIT_S) as link, repeating(ask, 0.01):
            yield pauses_s

    def _loop_cpu_s(self):
        fields = Path(f"/proc/{self._pid}/task/{self._pid}/stat").read_text().rpartition(")")[2]
        return sum(map(int, fields.split()[11:13])) / 100

    def cpu_s(self):
        return sum(psutil.Process(self._pid).cpu_times()[:2])

    def memory_mb(self, kind="VmRSS"):
        status = Path(f"/proc/{self._pid}/status").read_text()
        return int(re.search(kind + r":\s*(\d+)", status)[1]) * 1024 / 1e6

    def metric(self, name):
        with urllib.request.urlopen(f"http://{HOST}:{self._http}/metrics", timeout=WAIT_S) as page:
            text = page.read().decode()
        found = re.findall(rf"^woodpecker_stream_{name}(?:{{.*}})? (\S+)", text, re.MULTILINE)
        return sum(map(float, found))

    def wait_for_port(self):
        for _ in range(10 * WAIT_S):
            assert psutil.Process(self._pid).status() != psutil.STATUS_ZOMBIE, "it ended; use --log"
            with socket.socket() as probe:
                if probe.connect_ex((HOST, self._kafka)) == 0:
                    return
            time.sleep(0.1)
        raise TimeoutError("the server has not started")
