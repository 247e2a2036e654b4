"""Lists the top-level commands, and imports each one only when it is used.

``woodpecker --help`` prints this table without importing any command. To add a command, give its
module a function ``add_to(app)`` and add a row here.
"""

from collections.abc import Callable, Iterator, Mapping
from importlib import import_module
from typing import TYPE_CHECKING, Any

import typer

from woodpecker.base.lazy_dataclasses import dataclass

if TYPE_CHECKING:
    from woodpecker.cli.common.commands import CommandGroup


@dataclass(frozen=True, slots=True)
class Listed:
    """A command as ``--help`` lists it.

    ``source`` is the module below ``woodpecker.cli`` that registers the command, or a function
    that registers a group whose commands come from several modules.
    """

    name: str
    source: str | Callable[[CommandGroup], None]
    summary: str


def _channel(app: CommandGroup) -> None:
    from woodpecker.cli.channel import channels, finish, trim, verify

    group = channels.add_to(app)
    finish.add_to(group)
    trim.add_to(group)
    verify.add_to(group)


def _log(app: CommandGroup) -> None:
    from woodpecker.cli.common.commands import CommandGroup
    from woodpecker.cli.log import logs, maintenance

    group = CommandGroup(help="Create, inspect and maintain logs.")
    logs.add_to(group)
    maintenance.add_to(group)
    app.add_typer(group, name="log")


def _cluster(app: CommandGroup) -> None:
    from woodpecker.cli.cluster import (
        assignments,
        mode,
        rebalance,
        retention,
        secret,
        status,
        upgrade,
    )

    group = assignments.add_to(app)
    app.command("status")(status.status)
    group.command("mode")(mode.mode)
    group.command("upgrade")(upgrade.upgrade)
    rebalance.add_to(group)
    secret.add_to(group)
    retention.add_to(group)


def _node(app: CommandGroup) -> None:
    from woodpecker.cli.cluster import nodes, stream_serve

    stream_serve.add_to(app, nodes.add_to(app))


def _bench(app: CommandGroup) -> None:
    from woodpecker.cli.dev import bench

    app.add_typer(bench.app, name="bench")


SECTIONS = {
    "Run the service": (
        Listed("up", "cluster.up", "Start the service, alone or as a member of a cluster."),
        Listed("status", _cluster, "Show the health of the cluster and what needs attention."),
        Listed("ui", "cluster.ui", "Open the web console for a store."),
        Listed("doctor", "cluster.doctor", "Check that a store works, and measure its latency."),
    ),
    "Channels (Kafka topics)": (
        Listed("channel", _channel, "Create, inspect, change and delete channels."),
        Listed("produce", "channel.produce", "Send messages to a channel."),
        Listed("consume", "channel.consume", "Print the messages of a channel."),
        Listed("subscribe", "channel.consume", "Print messages and remember the position."),
        Listed("subscription", "channel.subscriptions", "Manage subscriptions and work queues."),
        Listed("replica", "channel.replicas", "Inspect and delete the replicas of channels."),
        Listed("group", "channel.groups", "Manage Kafka consumer groups."),
        Listed("transaction", "channel.transactions", "Inspect and abort Kafka transactions."),
        Listed("txn", "cluster.assignments", "Look up the outcome of a native transaction."),
        Listed("broadcast", "channel.broadcast", "Send one message to several channels."),
        Listed("mirror", "channel.mirror", "Copy topics from Kafka or another Woodpecker."),
        Listed("iceberg", "channel.iceberg", "Copy a channel into an Iceberg table."),
    ),
    "Logs": (
        Listed("log", _log, "Create, inspect and maintain logs."),
        Listed("append", "log.append", "Append entries to a log."),
        Listed("read", "log.read", "Print the entries of a log."),
        Listed("cursor", "log.cursors", "Manage the saved positions of a log's readers."),
        Listed("segment", "log.segments", "Inspect, close and seal the segments of a log."),
    ),
    "Backup": (
        Listed("backup", "log.backups", "Copy the whole store to a bucket or a directory."),
        Listed("restore", "log.backups", "Restore a backup, or some of its channels and logs."),
        Listed("backups", "log.backups", "List, verify and remove the backups in a place."),
        Listed("repair", "log.repair", "Rebuild old or lost metadata from the data."),
        Listed("export", "log.portable", "Write one log to a file."),
        Listed("import", "log.portable", "Create a log from an exported file."),
    ),
    "Access control": (
        Listed("user", "cluster.users", "Manage users and their permissions."),
        Listed("acl", "cluster.acls", "Allow and deny single operations, as in Kafka."),
        Listed("quota", "cluster.quotas", "Limit throughput, storage, channels and consumers."),
        Listed("audit", "cluster.audit", "Show administrative changes and refused requests."),
    ),
    "Cluster administration": (
        Listed("cluster", _cluster, "Inspect, configure and upgrade the cluster."),
        Listed("node", _node, "List, drain and remove nodes, or run a streaming node."),
        Listed("assignment", "cluster.assignments", "Control which node leads which log."),
        Listed("coordinator", _node, "Run a coordinator as a separate process."),
        Listed("logstore", "cluster.logstore", "Run a LogStore node as a separate process."),
    ),
    "Help and tools": (
        Listed("docs", "docs", "Print the manual."),
        Listed("config", "config", "Show the settings and where they come from."),
        Listed("plan", "log.plan", "Estimate the latency and monthly cost of a workload."),
        Listed("bench", _bench, "Run benchmarks."),
        Listed("dev", "dev.cluster", "Run a trial cluster, or a Kafka broker for tests."),
    ),
}


class LazyCommands(Mapping[str, Any]):
    """Maps names to commands, and builds a command when it is first looked up."""

    def __init__(self) -> None:
        self._listed = {
            command.name: command for section in SECTIONS.values() for command in section
        }
        self._built: dict[str, Any] = {}

    def __getitem__(self, name: str) -> Any:  # noqa: ANN401  click's or typer's own command
        if name not in self._built:
            self._built[name] = _build(self._listed[name])
        return self._built[name]

    def __contains__(self, name: object) -> bool:
        return name in self._listed

    def __iter__(self) -> Iterator[str]:
        return iter(self._listed)

    def __len__(self) -> int:
        return len(self._listed)


def _build(listed: Listed) -> object:
    from woodpecker.cli.common.commands import CommandGroup

    app = CommandGroup(help="")
    if isinstance(listed.source, str):
        import_module(f"woodpecker.cli.{listed.source}").add_to(app)
    else:
        listed.source(app)
    # Building a command takes time, so drop the others that the same module has registered.
    app.registered_commands = [
        command for command in app.registered_commands if command.name == listed.name
    ]
    app.registered_groups = [group for group in app.registered_groups if group.name == listed.name]
    return typer.main.get_group(app).commands[listed.name]
