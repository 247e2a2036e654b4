"""``woodpecker dev kafka``, which runs the test broker for the tests of any language."""

import os
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.session import Session
from woodpecker.errors import InvalidRequest, Unavailable

if TYPE_CHECKING:
    from woodpecker.testing.kafka import KafkaBroker

VARIABLE = "KAFKA_BOOTSTRAP_SERVERS"
CHECK_S = 0.2

Command = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[-- COMMAND...]",
        help=f"The command to run. It finds the broker's address in {VARIABLE}.",
    ),
]
Port = Annotated[
    int,
    typer.Option(
        min=0, max=65_535, metavar="P", help="The port on 127.0.0.1. 0 picks a free port."
    ),
]
Settings = Annotated[
    list[str] | None,
    typer.Option(
        "--set", metavar="NAME=VALUE", help="A broker setting by Kafka's name. Can be repeated."
    ),
]
Users = Annotated[
    list[str] | None,
    typer.Option(
        "--user", metavar="NAME=PASSWORD", help="A user. Clients must then log in. Can be repeated."
    ),
]
Topics = Annotated[
    list[str] | None,
    typer.Option(
        "--topic", metavar="NAME[:PARTITIONS]", help="A topic to create first. Can be repeated."
    ),
]


def kafka(
    ctx: typer.Context,
    command: Command = None,
    port: Port = 0,
    settings: Settings = None,
    users: Users = None,
    topics: Topics = None,
) -> None:
    """Run an empty Kafka broker for tests, which keeps its data in memory.

    With a command, the broker runs until that ends, and the exit code is the command's. Without
    one, it prints its address and runs until Ctrl-C or SIGTERM.
    """
    import logging

    from woodpecker.cli.common.output import print_json
    from woodpecker.testing.kafka import KafkaBroker

    session: Session = ctx.obj
    wanted = [_topic(topic) for topic in topics or ()]
    logging.basicConfig(format="woodpecker: %(message)s")
    config, passwords = _pairs("--set", settings), _pairs("--user", users)
    with KafkaBroker(port=port, config=config, users=passwords) as broker:
        for name, partitions in wanted:
            broker.create_topic(name, partitions=partitions)
        if command:
            raise typer.Exit(_run(broker, command))

        def say_ready() -> None:
            if session.is_json:
                print_json({"bootstrap_servers": broker.bootstrap_servers})
            else:
                print(f"ready: {broker.bootstrap_servers}   Ctrl-C stops the broker")
            sys.stdout.flush()

        _serve(broker, say_ready)


def _serve(broker: KafkaBroker, say_ready: Callable[[], None]) -> None:
    import signal
    import threading

    received: list[int] = []
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, _: received.append(number))
    say_ready()
    while not received:
        threading.Event().wait(CHECK_S)
        broker.check()


def _run(broker: KafkaBroker, command: Sequence[str]) -> int:
    """Run the command to its end, and return its exit code as a shell would."""
    import signal
    import subprocess

    env = {**os.environ, VARIABLE: broker.bootstrap_servers}
    try:
        process = subprocess.Popen(command, env=env)  # noqa: S603  the user's own command
    except OSError as error:
        raise InvalidRequest(f"{command[0]!r} cannot be run: {error.strerror}") from error
    # Ctrl-C reaches the command from the terminal, and it may need the broker to clean up.
    signal.signal(signal.SIGINT, lambda *_: None)
    for number in (signal.SIGTERM, getattr(signal, "SIGHUP", signal.SIGTERM)):
        signal.signal(number, lambda *_: process.terminate())
    with process:
        while True:
            try:
                code = process.wait(CHECK_S)
            except subprocess.TimeoutExpired:
                _check(broker, process.terminate)
            else:
                return code if code >= 0 else 128 - code


def _check(broker: KafkaBroker, end_command: Callable[[], None]) -> None:
    try:
        broker.check()
    except Unavailable:
        end_command()
        raise


def _pairs(flag: str, given: Sequence[str] | None) -> dict[str, str]:
    for pair in given or ():
        if "=" not in pair:
            raise InvalidRequest(f"{flag} {pair!r}: give a name, = and a value")
    return dict(pair.split("=", 1) for pair in given or ())


def _topic(text: str) -> tuple[str, int | None]:
    name, colon, count = text.partition(":")
    if colon and not (count.isascii() and count.isdigit() and len(count) < 10):
        raise InvalidRequest(f"--topic {text!r}: give NAME, or NAME:PARTITIONS such as orders:3")
    return name, int(count) if colon else None
