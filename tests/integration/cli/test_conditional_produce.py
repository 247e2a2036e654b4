"""``produce --unchanged-since`` and ``channel bookmark``, against a service that runs."""

import asyncio
import re

import pytest
from tests.integration.streaming_kit import up
from tests.unit.cli.kit import Cli

CONFLICT, INVALID = 6, 3


@pytest.fixture(scope="module")
def cli(tmp_path_factory):
    directory = tmp_path_factory.mktemp("conditions")
    service = up(directory)
    try:
        asyncio.run(service.start())
        yield Cli(str(directory / "store"))
    finally:
        service.cleanup()


@pytest.fixture
def channel(cli, request):
    name = re.sub(r"\W", "-", request.node.name)
    cli.ok("channel", "create", name, "--partitions", "2")
    return name


def since(cli, channel):
    return "--unchanged-since", cli.ok("channel", "bookmark", channel).decode()


def test_only_one_of_two_writers_with_the_same_bookmark_gets_a_key(cli, channel):
    claim = "produce", channel, "--key", "ann", *since(cli, channel), "-m"
    done = cli.json(*claim, "first")
    assert cli.fails(CONFLICT, *claim, "second").startswith("woodpecker: conflict: ")
    own = "produce", channel, "--unchanged-since", done["last"]["position"]
    assert cli.json(*own, "--key", "ann", "-m", "third", "-m", "fourth")["count"] == 2
    cli.fails(CONFLICT, *own, "--delete", "-m", "ann")
    assert cli.ok("consume", channel) == b"first\nthird\nfourth\n"
    cli.ok("produce", channel, *since(cli, channel), "--delete", "-m", "ann")


def test_reads_extend_the_condition_to_other_keys(cli, channel):
    shard = f"{channel}:1"
    bookmark = cli.json("channel", "bookmark", shard)["bookmark"]
    write = "produce", shard, "--unchanged-since", bookmark, "-m", "v", "--key"
    cli.ok(*write, "a")
    cli.fails(CONFLICT, *write, "b", "--reads", "c", "--reads", "a")
    cli.fails(CONFLICT, *write, "b", "--reads-all")
    cli.ok(*write, "b", "--reads", "c")
    assert cli.ok("consume", channel, "--template", "%k") == b"a\nb\n"


def test_what_cannot_be_checked_is_refused_and_not_written(cli, channel, tmp_path):
    condition, empty, large = since(cli, channel), tmp_path / "empty", tmp_path / "large"
    empty.touch()
    large.write_bytes(b"\n" * 100_001)
    cli.ok("channel", "create", "another")
    one = "--key", "k", "-m", "v"
    for words, text in [
        ((*one, "--reads", "a"), "--reads needs --unchanged-since"),
        ((*one, "--reads-all"), "--reads-all needs --unchanged-since"),
        ((*one, *condition, "--reads-all", "--reads", "a"), "leave out --reads"),
        ((*one, *condition, "--transaction"), "leave out --transaction"),
        # An unset variable of a script must not turn the condition off.
        ((*one, "--unchanged-since", ""), "channel bookmark"),
        ((*one, "--unchanged-since", condition[1][:-5]), "is damaged"),
        ((*one, *since(cli, "another")), "channel"),
        ((*condition, "--delete", *(f"-m{key}" for key in "abcdef")), "partition"),
        ((*condition, str(empty)), "the input is empty"),
        ((*condition, str(large)), "Nothing was sent"),
    ]:
        assert text in cli.fails(INVALID, "produce", channel, *words)
    assert cli.ok("consume", channel) == b""


def test_a_delay_holds_back_only_queues(cli, channel):
    send = "produce", channel, "--key", "k", "-m"
    cli.ok(*send, "later", "--deliver-after-s", "3600", *since(cli, channel))
    cli.ok(*send, "now")
    assert "deliver_after_s" in cli.fails(INVALID, *send, "never", "--deliver-after-s", "-1")
    assert cli.ok("consume", channel) == b"later\nnow\n"
    assert cli.ok("subscribe", channel, "w", "--shared", "--max", "1") == b"now\n"
