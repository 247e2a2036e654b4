"""Pastes blocks of code into ``python -m asyncio`` on a terminal, as a reader of the manual does.

A pipe would not do, because that interpreter then takes each line for a whole statement.
"""

import os
import pty
import re
import select
import sys
import time
from itertools import chain
from tempfile import NamedTemporaryFile

from tests.processes import running

PATIENCE_S = 100
DONE = "-- the block has ended --"
PROMPTING, PASTE_BEGINS, PASTE_ENDS = "\x1b[?2004h", "\x1b[200~", "\x1b[201~"


def paste(blocks, env, *, patience_s=PATIENCE_S):
    """Returns the lines that the blocks print. None of them may raise an exception.

    Each block is taken from ``blocks`` only once the one before it has ended.
    """
    terminal, inner = pty.openpty()
    argv, env = [sys.executable, "-m", "asyncio"], {**env, "TERM": "xterm"}
    with (
        NamedTemporaryFile("r") as output,
        NamedTemporaryFile() as history,
        running(
            argv, stdin=inner, stdout=inner, stderr=inner, env=env | {"PYTHON_HISTORY": history.name}
        ),
    ):  # fmt: skip
        # The terminal also shows the code, in colours.
        redirect = f"import sys\nsys.stdout = sys.stderr = open({output.name!r}, 'w', 1)"
        printed, deadline = "", time.monotonic() + patience_s

        def wait_for(shown, blocks_done=0):
            nonlocal printed
            screen = b""
            while shown.encode() not in screen or printed.count(DONE) < blocks_done:
                assert time.monotonic() < deadline, (printed, screen)
                if select.select([terminal], [], [], 0.05)[0]:
                    screen += os.read(terminal, 1 << 16)
                printed += output.read()
                assert not re.search(r"Error|Traceback", printed), printed

        try:
            wait_for(PROMPTING)
            for count, block in enumerate(chain([redirect], blocks), 1):
                os.write(terminal, f"{PASTE_BEGINS}{block}\nprint({DONE!r})\n{PASTE_ENDS}".encode())
                wait_for(DONE)  # an earlier Enter would count as pasted
                os.write(terminal, b"\r")
                wait_for(PROMPTING, count)
        finally:
            os.close(terminal)
            os.close(inner)
    return [line for line in printed.splitlines() if line != DONE]
