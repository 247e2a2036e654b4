"""Commands of the streaming service without a service: what they are told, and what they make of text."""

import asyncio
import json
import socket
import subprocess
import sys
from contextlib import closing
from datetime import UTC, datetime

import pytest
from tests.processes import clean_env
from tests.unit.cli.kit import Cli
from tests.unit.streaming.client.kit import serving
from typer.testing import CliRunner

from woodpecker.app.positions import end_of, start_of
from woodpecker.app.streaming import service_addresses
from woodpecker.cli.channel import sender
from woodpecker.cli.channel.records import as_object, key_in, line_of, message_from_json
from woodpecker.cli.channel.sender import ProduceOptions, in_transaction
from woodpecker.cli.cluster.assignments import transaction_state
from woodpecker.cli.common.feed import Feed
from woodpecker.cli.main import app
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.messages import Message, Tick
from woodpecker.streaming.core.values import Position
from woodpecker.testing.virtual import on_virtual_time

WITHOUT_GRPC = """
import sys
sys.modules["grpc"] = sys.modules["grpc_reflection"] = None
sys.argv = ["woodpecker", *sys.argv[1:]]
from woodpecker.cli.main import main
main()
"""


def woodpecker(*args: str, start=("-m", "woodpecker"), **env: str):
    return subprocess.run(
        [sys.executable, *start, *args],
        stdin=subprocess.DEVNULL, capture_output=True, check=False, timeout=60, env=clean_env(**env),
    )  # fmt: skip


@pytest.mark.integration
@pytest.mark.parametrize(
    "args",
    [
        ("up", "--port", "0"),
        ("node", "serve", "--node", "n", "--listen", "127.0.0.1:0"),
        ("coordinator", "serve", "--listen", "127.0.0.1:0"),
        ("channel", "list"),
    ],
)
def test_without_the_extra_its_name_is_told(tmp_path, args) -> None:
    env = {"WOODPECKER_STREAMING_ADDRESS": "127.0.0.1:1", "HOME": str(tmp_path)}
    done = woodpecker("--store", str(tmp_path / "s"), *args, start=("-c", WITHOUT_GRPC), **env)
    assert done.returncode == 3
    assert b"pip install 'woodpecker-wal[grpc]'" in done.stderr
    assert b"Traceback" not in done.stderr


@pytest.mark.parametrize(
    ("args", "said"),
    [
        (("node", "serve"), "--node is missing"),
        (("node", "serve", "--node", "a/b"), "node"),
        (("coordinator", "serve", "--listen", "0.0.0.0:7300"), "--advertise"),
        (("coordinator", "serve", "--listen", "7300"), "HOST:PORT"),
        (("coordinator", "serve", "--beat-ms", "9000"), "a third of session_ttl_ms"),
        (("consume", "x", "--follow", "--to", "tail"), "leave out --to"),
        (("channel", "create", "x", "--attribute", "y"), "KEY=TEXT"),
        (("channel", "alter", "x", "--delete-retention-ms", "1h"), "give --compact"),
        (("produce", "x", "--delete", "--key", "k"), "each line is a key"),
    ],
)
def test_what_cannot_be_meant_is_refused(tmp_path, args, said) -> None:
    assert said in Cli(str(tmp_path / "s")).fails(3, *args)
    assert not (tmp_path / "s").exists()


@pytest.mark.parametrize(
    ("address", "args"),
    [
        ("nowhere", ("channel", "list")),
        ("http://127.0.0.1:7300", ("consume", "orders")),
        ("127.0.0.1:7300,", ("cluster", "status")),
    ],
)
def test_an_address_that_is_none_is_refused_at_once(address, args) -> None:
    done = CliRunner().invoke(app, args, env={"WOODPECKER_STREAMING_ADDRESS": address})
    assert done.exit_code == 3
    assert "use HOST:PORT, for instance 127.0.0.1:7300" in done.stderr


@pytest.mark.parametrize("args", [("consume", "orders"), ("status",), ("log", "list")])
def test_who_names_no_store_learns_how_to_name_it(args) -> None:
    done = CliRunner().invoke(app, args)
    assert done.exit_code == 4
    assert "--store" in done.stderr and "woodpecker up" in done.stderr


@pytest.mark.parametrize("has_default_store", [False, True])
@pytest.mark.parametrize(
    "line",
    ["status", "log list", "log create x", "quota list", "user add x", "backup copy", "repair",
     "ui", "log delete trial --yes"],
)  # fmt: skip
def test_a_command_says_that_an_address_does_not_replace_the_store(
    line, has_default_store, tmp_path, monkeypatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    if has_default_store:
        Cli(None).ok("log", "create", "trial")
    done = CliRunner().invoke(app, line, env={"WOODPECKER_STREAMING_ADDRESS": "127.0.0.1:1"})
    assert done.exit_code == 4
    assert "needs the store even though" in done.stderr and "--store" in done.stderr
    assert "create" not in done.stderr


@pytest.mark.parametrize("line", ["group list", "transaction list", "channel verify c"])
def test_the_default_store_does_not_lead_to_another_service(line, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    Cli(None).ok("log", "create", "trial")
    monkeypatch.setenv("WOODPECKER_STREAMING_ADDRESS", "127.0.0.1:1")
    assert "store is not known" in Cli(None).fails(4, *line.split())


@pytest.mark.integration
@pytest.mark.parametrize("args", [("channel", "list"), ("consume", "orders")])
def test_who_names_an_address_of_nobody_learns_soon_why(tmp_path, args) -> None:
    done = woodpecker(*args, WOODPECKER_STREAMING_ADDRESS="127.0.0.1:1", HOME=str(tmp_path))
    first, last = done.stderr.decode().splitlines()
    assert "still trying" in first and "127.0.0.1:1" in first and "refused" in first
    assert done.returncode == 13
    assert "refused" in last and "`woodpecker up`" in last
    assert "not done within" not in last, "it gives up before the time of a call has passed"


@pytest.mark.parametrize(
    "given",
    ["grpc://a:1,b:2", "grpc://a:1,grpc://b:2", " a:1, b:2", ["a:1", "b:2"], ["grpc://a:1", "grpc://b:2"]],
)  # fmt: skip
def test_how_addresses_may_be_written(given) -> None:
    assert service_addresses(given) == ["a:1", "b:2"]


@pytest.mark.integration
def test_a_port_that_is_taken_is_all_that_is_said(tmp_path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = str(taken.getsockname()[1])
        done = woodpecker("--store", str(tmp_path / "s"), "up", "--port", port, HOME=str(tmp_path))
    assert done.returncode == 3
    assert b"--port" in done.stderr
    assert b"leaves" not in done.stderr, "it never took part"


def test_a_transaction_that_never_was_is_not_called_forgotten() -> None:
    assert (
        transaction_state("forgotten") == "not known: it never existed, or its record has expired"
    )
    assert transaction_state("aborted") == "aborted"


def test_where_no_service_ever_ran_that_is_told(cli) -> None:
    cli.ok("log", "create", "x")
    assert "woodpecker up" in cli.fails(13, "channel", "list")


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("12", 12),
        ("12.3", Position(12, 3)),
        ("tick:17", Tick(17)),
        ("2026-01-31T12:00:00Z", datetime(2026, 1, 31, 12, tzinfo=UTC)),
    ],
)
def test_places(text, place) -> None:
    for found in (start_of(text), end_of(text)):
        assert (type(found), found) == (type(place), place)


def test_places_with_a_name() -> None:
    assert [start_of(text) for text in ("earliest", "latest")] == ["earliest", "latest"]
    assert [end_of(text) for text in ("tail", None)] == ["tail", None]


@pytest.mark.parametrize("text", ["", "-5", "12.", "tick:x", "yesterday"])
def test_what_is_no_place(text) -> None:
    with pytest.raises(InvalidRequest, match=r"--from.*use earliest, latest, a seq"):
        start_of(text)
    with pytest.raises(InvalidRequest, match=r"--to.*use tail, a seq"):
        end_of(text)


def test_the_newest_end_has_two_names_and_is_no_start_by_tail() -> None:
    assert end_of("latest") == end_of("tail") == "tail"
    with pytest.raises(InvalidRequest, match="--from 'tail'"):
        start_of("tail")


@pytest.mark.parametrize(
    "message",
    [
        Message(b"plain"),
        Message("ü".encode(), key="k", type="t", properties={"a": "b"}),
        Message(b"\xff", key=b"\xfe", properties={b"\xfd": b"x"}),
    ],
)
def test_a_line_of_json_and_back(message) -> None:
    message._seq, message._index = 3, 1
    line = line_of(message)
    assert json.loads(line)["seq"] == 3
    again = message_from_json(line, 1)
    assert (again.payload, again.key, again.type) == (message.payload, message.key, message.type)
    assert again.pairs == message.pairs


def test_an_ephemeral_message_has_no_place() -> None:
    message = Message(b"x")
    message.is_ephemeral = True
    assert as_object(message) == {"partition": 0, "ephemeral": True, "tick": -1, "payload": "x"}


@pytest.mark.parametrize(
    "line",
    [b"[]", b"{", b'{"key": "k"}', b'{"payload": 1}', b'{"payload": "a", "payload_base64": ""}',
     b'{"payload": "a", "colour": "red"}', b'{"payload_base64": "!"}',
     b'{"payload": "a", "properties": [["a"]]}'],
)  # fmt: skip
def test_what_is_no_message(line) -> None:
    with pytest.raises(InvalidRequest, match="line 7 is not a valid message"):
        message_from_json(line, 7)


def test_keys_from_members() -> None:
    assert key_in(b'{"id": "a"}', "id", 1) == b"a"
    assert key_in(b'{"id": 7}', "id", 1) == b"7"
    for line in (b"{}", b"7", b"x", b"[]"):
        with pytest.raises(InvalidRequest, match="line 2"):
            key_in(line, "id", 2)


class SilentFeed(Feed):
    """Two lines, and then a pipe that nobody writes to."""

    def __init__(self) -> None:
        self.chunks = [b"one\ntwo\n"]

    async def read(self) -> bytes:
        return (
            self.chunks.pop() if self.chunks else await asyncio.get_running_loop().create_future()
        )


@on_virtual_time
async def test_a_transaction_that_is_stopped_says_what_becomes_of_it(capsys) -> None:
    request = ProduceOptions(
        name="orders", source="-", form=sender.MessageFormat.LINES, key_from=None, key=None, type=None, transaction=True, producer=None,
    )  # fmt: skip
    async with serving() as (_, client):
        channel = await client.open_channel("orders")
        async with channel.producer() as producer:
            task = asyncio.create_task(in_transaction(producer, SilentFeed(), request))
            await asyncio.sleep(1)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
    assert (
        capsys.readouterr().err
        == "woodpecker: stopped; no message of the transaction will be delivered\n"
    )


async def test_empty_lines_among_the_keys_to_delete_are_skipped(tmp_path):
    path = tmp_path / "keys"
    path.write_bytes(b"7\n\n8\n\n")
    request = sender.ProduceOptions(
        name="x", source=str(path), form=sender.MessageFormat.LINES, key_from=None, key=None, type=None,
        transaction=False, producer=None, delete=True,
    )  # fmt: skip
    with closing(sender.Feed(str(path), 100)) as feed:
        found = [one async for some in sender._messages(feed, request) for one in some]
    assert [(one.key, one.is_tombstone) for one in found] == [(b"7", True), (b"8", True)]
