"""A shell in which the manual's commands run as printed, with files and ports of the test's own."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE

import pytest
from tests.docs.pages import ROOT
from tests.processes import running, spawn

from woodpecker.base.host.ports import free_port


class Shell:
    """Runs blocks of commands; ``/tmp/woodpecker-`` and the ports given to ``moves`` are exchanged."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        command = directory / "bin" / "woodpecker"
        command.parent.mkdir()
        command.write_text(
            f"#!{sys.executable}\nfrom woodpecker.cli.main import main\nmain()\n", encoding="utf-8"
        )
        command.chmod(0o755)
        keep = {k: v for k, v in os.environ.items() if not k.startswith(("WOODPECKER_", "XDG_"))}
        self.env = {
            **keep,
            "HOME": str(directory),
            "PATH": f"{command.parent}:{keep['PATH']}",
            "PYTHONPATH": os.pathsep.join(
                filter(None, [str(ROOT / "src"), keep.get("PYTHONPATH")])
            ),
        }
        self.moves = {"/tmp/woodpecker-": f"{directory}/"}
        self._servers: list[subprocess.Popen[str]] = []
        self._groups: list[int] = []

    def move_ports(self, first: int, count: int) -> None:
        """Have free ports in place of ``first``, ``first + 1`` and so on."""
        free = free_port(count=count)
        self.moves |= {str(first + number): str(free + number) for number in range(count)}

    def use_bucket(self, server) -> None:
        """Let the pages' buckets be prefixes of this test on a local S3 server."""
        prefix = f"s3://bucket/{self.directory.name}"
        self.moves |= {"s3://bucket/": f"{prefix}/", "s3://backups/": f"{prefix}/backups/"}
        self.env = {name: value for name, value in self.env.items() if not name.startswith("AWS_")}
        self.env |= {
            "AWS_ENDPOINT_URL": server.endpoint,
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": server.ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": server.SECRET_KEY,
            "no_proxy": "*",
        }

    def text(self, block: str) -> str:
        """As it is run."""
        for old, new in self.moves.items():
            if old.isdigit():
                # A port that has moved to 17301 must not be mistaken for 7301.
                block = re.sub(rf"(?<!\d){old}(?!\d)", new, block)
            else:
                block = block.replace(old, new)
        return block

    def run(
        self,
        block: str,
        argv: tuple[str, ...] = ("sh", "-e"),
        *,
        code: int = 0,
        timeout_s: int = 120,
    ) -> str:
        """What a block prints. Anything on stderr is an error, unless another ``code`` is expected.

        Whether a command says that it is still trying depends only on the speed of the machine.
        """
        done = self._in_a_group(argv, self.text(block), timeout_s)
        assert done.returncode == code, done.stderr + done.stdout
        assert code or not re.sub(r"(?m)^woodpecker: still trying: .*\n", "", done.stderr), (
            done.stderr
        )
        return done.stdout + (done.stderr if code else "")

    def _in_a_group(
        self, argv: tuple[str, ...], script: str, timeout_s: int
    ) -> subprocess.CompletedProcess[str]:
        """Run a script, and note its process group if some of it runs on, such as orphaned workers."""
        with running(
            argv, env=self.env, cwd=self.directory, stdin=PIPE, stderr=PIPE, text=True,
            start_new_session=True,
        ) as process:  # fmt: skip
            try:
                output, errors = process.communicate(script, timeout_s)
            finally:
                # The id of an empty group may soon be that of a stranger.
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, 0)
                    self._groups.append(process.pid)
        return subprocess.CompletedProcess(argv, process.returncode, output, errors)

    def serve(self, command: str, ready: Callable[[str], bool]) -> str:
        """Start a server; return the line that tells that it is ready."""
        errors = self.directory / f"errors-{len(self._servers)}"
        argv = "sh", "-c", self.text(command).replace("woodpecker ", "exec woodpecker ", 1)
        server = spawn(argv, env=self.env, cwd=self.directory, stderr=errors, text=True)
        self._servers.append(server)
        assert server.stdout is not None
        line = next((line for line in server.stdout if ready(line)), None)
        assert line is not None, errors.read_text(encoding="utf-8")
        return line

    def kill(self, number: int) -> None:
        """End a server without a word; they count from 0 in the order of their starts."""
        server = self._servers.pop(number)
        server.kill()
        server.communicate()

    def stop(self, number: int) -> None:
        """End a server with SIGTERM, and check that it exits cleanly."""
        server = self._servers[number]
        server.terminate()
        server.communicate(timeout=60)
        assert self._servers.pop(number).returncode == 0

    def close(self) -> None:
        """Kill what scripts have left, and end the servers, the last one first and in good order."""
        while self._groups:
            with suppress(ProcessLookupError):
                os.killpg(self._groups.pop(), signal.SIGKILL)
        codes = []
        for server in reversed(self._servers):
            server.send_signal(signal.SIGINT)
            codes.append(server.wait(60))
            assert server.stdout is not None
            server.stdout.close()
        assert codes == [0] * len(codes)


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    """A shell of one test; its servers end with it."""
    shell = Shell(tmp_path)
    try:
        yield shell
    finally:
        shell.close()
