"""Messages and entries on the command line, and what ``append`` does to a program that writes."""

import asyncio

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp


def test_entries_are_given_as_texts(cli: Cli) -> None:
    cli.ok("log", "create", "orders")
    cli.ok("append", "orders", "--entry", "paid", "-e", "two\nlines")
    assert cli.ok("read", "orders", "--format", "raw") == b"paidtwo\nlines"
    assert "'file' is a file" in cli.fails(3, "append", "orders", "file", "--entry", "paid")


@pytest.mark.parametrize("options", [(), ("--if-idle",)])
def test_a_writer_that_is_fenced_is_told_of_or_spared(cli: Cli, options) -> None:
    cli.ok("log", "create", "orders")

    async def beside_a_writer():
        async with wp.connect(cli.store) as client:
            log = await client.open_log("orders")
            writer = await log.open_writer()
            await writer.append(b"ours")
            done = await asyncio.to_thread(cli, "append", "orders", *options, "-e", "theirs")
            try:
                await writer.append(b"more")
                await writer.close()
            except wp.Fenced:
                return done, "fenced"
            return done, "spared"

    done, outcome = asyncio.run(beside_a_writer())
    if options:
        assert (done.exit_code, outcome) == (6, "spared")
        assert "log 'orders' is open" in done.stderr
        assert cli.ok("append", "orders", *options, "-e", "theirs")
        assert cli.ok("read", "orders") == b"ours\nmore\ntheirs\n"
    else:
        assert (done.exit_code, outcome) == (0, "fenced")
        assert done.stderr == "orders was open, so its previous writer has been fenced\n"
        assert cli.ok("read", "orders") == b"ours\ntheirs\n"


def test_sizes_on_request(cli: Cli) -> None:
    cli.ok("log", "create", "full")
    cli.ok("log", "create", "none")
    cli.ok("append", "full", "-e", "paid", "-e", "packed")
    found = {one["name"]: one for one in cli.json("log", "list", "--sizes")}
    assert [found[name]["entries"] for name in ("full", "none")] == [2, 0]
    assert found["full"]["bytes"] > 0
    assert found["full"]["entries_s"] == 2 / 60
    assert b"full 2 4.0 KiB 0.0" in b" ".join(cli.ok("log", "list", "--sizes").split())


def test_debug_is_given_before_or_behind_the_command(cli: Cli) -> None:
    cli.ok("log", "create", "orders")
    assert cli.ok("--debug", "log", "list") == cli.ok("log", "list", "--debug") == b"orders\n"


def test_entries_are_printed_by_a_template(cli: Cli) -> None:
    cli.ok("log", "create", "orders")
    cli.ok("append", "orders", "-e", "paid", "-e", "packed")
    assert cli.ok("read", "orders", "--template", r"%o\t%v %%") == b"0\tpaid %\n1\tpacked %\n"
    assert cli.ok("read", "orders", "--template", "%t", "--limit", "1").startswith(b"20")
    assert "%k is not a placeholder of this command; use %o, %t, %v" in cli.fails(
        3, "read", "orders", "--template", "%k"
    )
