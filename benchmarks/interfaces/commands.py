"""The ways to write and to read on the command line."""

import subprocess
import sys
from pathlib import Path

from benchmarks.interfaces.cases import WRITE, way


def command(run, *arguments):
    """Runs and times a command, and returns the file with its output."""
    store = run.server.store if run.shape.partitions else run.server.logs
    argv = [sys.executable, "-m", "woodpecker", "--store", store, *map(str, arguments)]
    output = Path(run.server.folder, "output")
    with output.open("wb") as file, run.timed():
        subprocess.run(argv, stdin=subprocess.DEVNULL, stdout=file, check=True)
    return output


def _file_of(run, lines):
    path = Path(run.server.folder, "input")
    path.write_bytes(b"\n".join(lines) + b"\n")
    return path


def _is_bare(shape):
    return shape.extras == "bare"


@way("woodpecker append", WRITE, "command", log=True, fits=_is_bare)
def append(run):
    command(run, "append", run.name, _file_of(run, run.payloads))


@way("woodpecker produce", WRITE, "command", fits=_is_bare)
def produce(run):
    command(run, "produce", run.name, _file_of(run, run.payloads))


@way("woodpecker produce --key-from", WRITE, "command", fits=lambda shape: shape.extras == "keys")
def produce_with_keys(run):
    command(run, "produce", run.name, _file_of(run, run.payloads), "--key-from", "user")
