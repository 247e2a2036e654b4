"""The shell in which the manual's commands run leaves no process behind."""

import os
import select

import pytest
from tests.docs.test_tutorial import PRELUDE

pytestmark = pytest.mark.integration


def test_the_workers_of_a_killed_server_end_with_the_shell(shell):
    os.mkfifo(shell.directory / "alive")
    alive = os.open(shell.directory / "alive", os.O_RDONLY | os.O_NONBLOCK)
    try:
        server = "sh -c 'exec > alive; sleep 60 & touch ready; wait' &"
        shell.run(f"{PRELUDE}\n{server}\nawait 'test -e ready'", ("bash", "-e"))
        shell.close()
        # A pipe ends when the last process that can write to it has gone.
        assert select.select([alive], [], [], 20)[0], "a worker still runs"
        assert os.read(alive, 1) == b""
    finally:
        os.close(alive)
