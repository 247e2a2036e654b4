"""The ways to write and to read on the command line."""

import json
import subprocess
import sys
from pathlib import Path
from uuid import uuid4

from benchmarks.interfaces.cases import EACH_PARSED, READ, WORK, WRITE, way
from benchmarks.interfaces.tables import payloads_of
from pyarrow import parquet

FLUSHED = "each message is written by its own system call, and only then acknowledged"


def command(run, *arguments):
    """Runs and times a command, and returns the file with its output."""
    argv = [sys.executable, "-m", "woodpecker", "--store", run.server.store, *map(str, arguments)]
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


@way("woodpecker append --format jsonl", WRITE, "command", log=True, reason=EACH_PARSED)
def append_jsonl(run):
    more = {"headers": list(run.properties.items())} if run.properties else {}
    lines = [json.dumps({"payload": one.decode(), **more}).encode() for one in run.payloads]
    command(run, "append", run.name, _file_of(run, lines), "--format", "jsonl")


@way("woodpecker produce --format jsonl", WRITE, "command", reason=EACH_PARSED)
def produce_jsonl(run):
    def line(payload, key):
        fields = {"payload": payload.decode(), "key": key and key.decode()}
        fields["properties"] = run.properties
        return json.dumps({name: value for name, value in fields.items() if value}).encode()

    lines = [line(*row) for row in run.rows()]
    command(run, "produce", run.name, _file_of(run, lines), "--format", "jsonl")


def _reader(verb, form, **options):
    def read(run):
        output = command(run, verb, run.name, "--format", form)
        if form == "parquet":
            return payloads_of(parquet.read_table(output))
        lines = output.read_bytes().splitlines()
        return lines if form == "lines" else [json.loads(one)["payload"].encode() for one in lines]

    flag = "" if form == "lines" else f" --format {form}"
    way(f"woodpecker {verb}{flag}", READ, "command", log=verb == "read", **options)(read)


for _verb in ("read", "consume"):
    _reader(_verb, "lines")
    _reader(_verb, "jsonl", reason="each message is written as JSON")
    _reader(_verb, "parquet", reason="the table is encoded and compressed")


@way("woodpecker subscribe", READ, "command", reason=FLUSHED)
def subscribe(run, *flags):
    output = command(run, "subscribe", run.name, uuid4().hex, "--max", run.count, *flags)
    return output.read_bytes().splitlines()


@way("woodpecker subscribe --shared", WORK, "command")
def work(run):
    return subscribe(run, "--shared")
