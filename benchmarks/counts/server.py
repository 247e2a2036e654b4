"""A real server whose bytecodes can be counted, either open to all or with users and quotas."""

import json
import signal
import socket
import subprocess
import sys
import time
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.processes import COMMAND, clean_env, running

from woodpecker.base.host.ports import free_port

USER = "shop"
TOPIC, QUEUE = "t", "jobs"
PARTITIONS = 32
WAIT_S = 120
IDLE_S = 3


@dataclass
class CountedServer:
    process: subprocess.Popen
    report: Path
    kafka_port: int
    native_port: int
    key: str  # of USER, or "" if the server has no users
    periodic: frozenset[str] = frozenset()

    def find_periodic_tasks(self):
        """Leaves the tasks that run without any request out of all later counts."""
        self._ask(signal.SIGUSR1)
        time.sleep(IDLE_S)
        self.periodic = frozenset(self._ask(signal.SIGUSR2)) - {""}

    def count(self, work) -> Counter:
        """Returns the bytecodes by function, for each of the requests that ``work`` says it made."""
        self._ask(signal.SIGUSR1)
        requests, found = work(), Counter()
        for task, counts in self._ask(signal.SIGUSR2).items():
            if task not in self.periodic:
                found.update({name: n / requests for name, n in counts.items()})
        return found

    def _ask(self, number):
        self.process.send_signal(number)
        self.wait_until(self.report.exists)
        found = json.loads(self.report.read_text())
        self.report.unlink()
        return found

    def wait_until(self, condition):
        deadline = time.monotonic() + WAIT_S
        while not condition():
            assert self.process.poll() is None, "the server has ended"
            assert time.monotonic() < deadline, "the server does not respond"
            time.sleep(0.005)


@contextmanager
def counted_server(folder: Path, *, has_users: bool):
    def command(*arguments):
        done = subprocess.run(
            [*COMMAND, "--store", str(folder / "store"), *arguments],
            env=clean_env(), capture_output=True, text=True, check=False, timeout=WAIT_S,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    key, report, ports = "", folder / "counts.json", (free_port(), free_port())
    if has_users:
        command("log", "create", "first")
        key = command("user", "add", USER)
        command("acl", "add", USER, "all", "topic", "*")
        command("acl", "add", USER, "all", "group", "*")
        command("quota", "set", "*", "--rate", "1GB/s", "--read-rate", "1GB/s", "--kept", "100GB")
    argv = [
        sys.executable, str(Path(__file__).with_name("tracing.py")), str(report), "up",
        "--store", str(folder / "store"), "--kafka", f"127.0.0.1:{ports[0]}", "--port", str(ports[1]),
    ]  # fmt: skip
    log = folder / "server.log"
    with running(argv, stdout=subprocess.DEVNULL, stderr=log) as process:
        server = CountedServer(process, report, *ports, key)
        server.wait_until(lambda: _is_listening(server.kafka_port))
        yield server


def _is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
