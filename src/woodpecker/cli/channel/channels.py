"""``woodpecker channel create|list|describe|bookmark|alter|delete``."""

import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.host.local_paths import read_small
from woodpecker.base.text import decode_text, lines_of_text, one_line
from woodpecker.cli.channel import policy
from woodpecker.cli.channel.deleting import Prefix, delete_under
from woodpecker.cli.channel.listing import facts_of, last_message_text, list_channels
from woodpecker.cli.common import confirming
from woodpecker.cli.common.attributes import attributes_of, warn_of_existing
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.completion import channel_names
from woodpecker.cli.common.confirming import Yes, confirm
from woodpecker.cli.common.holders import holders_of_deletion, needed_by
from woodpecker.cli.common.output import (
    bytes_text,
    counted,
    print_facts,
    print_json,
    warn,
)
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import ASK_TIMEOUT_S, with_admin, with_streaming
from woodpecker.cli.common.times import retention_age
from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError

if TYPE_CHECKING:
    from woodpecker.streaming.client.channel import Channel as ClientChannel
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.streaming.client.cluster.admin import AdminClient
    from woodpecker.streaming.client.environment import Environment
    from woodpecker.streaming.client.policy import Compaction
    from woodpecker.streaming.client.replicas.descriptions import ReplicaDescription
    from woodpecker.streaming.requests import CursorState

ChannelName = Annotated[
    str,
    typer.Argument(metavar="NAME", help="The name of the channel.", autocompletion=channel_names),
]
ALTERED = (
    "name",
    "partitions",
    "retention_age_s",
    "retention_bytes",
    "compaction",
    "attributes",
    "protected",
    "expire_after_s",
)
SETTINGS = (
    "retention_age_s",
    "retention_bytes",
    "compaction",
    "attributes",
    "own_log",
    "mode",
    "protected",
    "expire_after_s",
)
WITHHELD = "withheld, because you lack the ACL describe-configs on this topic"
MOST_READ = 20  # bytes of log for each byte of the channel, before a log of its own is advised

NewNames = Annotated[
    list[str],
    typer.Argument(
        metavar="NAME...",
        help="The names of the channels, or - to read one name per line from stdin.",
    ),
]
NewAttributes = Annotated[
    list[str] | None,
    typer.Option(
        metavar="KEY=TEXT",
        help="Store your own key and value with the channel. Can be repeated.",
    ),
]
Partitions = Annotated[
    int,
    typer.Option(
        min=1,
        metavar="N",
        help="The number of partitions. Messages with the same key go to the same partition.",
    ),
]
OwnLog = Annotated[
    bool,
    typer.Option(
        "--own-log",
        help="Give each partition its own log instead of a shared one. This suits large channels.",
    ),
]
Mode = Annotated[
    str | None,
    typer.Option(
        metavar="object|quorum|file",
        help="Always write the channel in this mode, whatever the cluster's mode is. It cannot be "
        "changed later.",
    ),
]
ExistOk = Annotated[
    bool,
    typer.Option(
        "--exist-ok",
        help="Succeed if the channel exists, unless it keeps less or lacks the protection.",
    ),
]
Age = Annotated[
    int | None,
    typer.Option(
        parser=retention_age(), metavar="N|7d", help="Remove messages that are older than this."
    ),
]
NewAge = Annotated[
    int | None,
    typer.Option(
        parser=retention_age(),
        metavar="N|7d",
        help="Remove messages that are older than this. 0 means no limit.",
    ),
]
ExpireAfter = Annotated[
    int | None,
    typer.Option(
        parser=retention_age(),
        metavar="N|30d",
        help="Delete the whole channel once nothing has been written for this long. 0 means never.",
    ),
]
ForcedGrowth = Annotated[
    bool,
    typer.Option(
        "--force", help="Add the partitions even if an ordered queue has unfinished jobs."
    ),
]
IfNumber = Annotated[
    int | None,
    typer.Option(
        min=1,
        metavar="N",
        help="Treat the channel as missing unless `channel list` shows this number for it. A "
        "channel that is deleted and created again gets a new one.",
    ),
]
Attributes = Annotated[
    list[str] | None,
    typer.Option(metavar="KEY=TEXT", help="Set an attribute and keep the others. Can be repeated."),
]
Protected = Annotated[
    bool | None,
    typer.Option(
        "--protected/--no-protected",
        help="Refuse to delete the channel, until --no-protected allows it again.",
        show_default=False,
    ),
]


def check_number(name: str, number: int, if_number: int | None) -> None:
    """Apply ``--if-number`` to a change that does not go through the coordinator."""
    if if_number not in (None, number):
        raise NotFound(
            f"channel {name!r} has the number {number}, not {if_number}, so it may have been "
            "deleted and created again; nothing was changed"
        )


def add_to(app: typer.Typer) -> typer.Typer:
    """Register the commands of this file. Returns: their group."""
    group = CommandGroup(
        help="Create, inspect, change and delete channels.\n\nKafka clients see each channel "
        "as a topic."
    )
    group.command("create")(create)
    group.command("list")(list_channels)
    group.command("describe")(describe)
    group.command("bookmark")(bookmark)
    group.command("alter")(alter)
    group.command("delete")(delete)
    app.add_typer(group, name="channel")
    return group


def create(
    ctx: typer.Context,
    names: NewNames,
    exist_ok: ExistOk = False,
    retention_age_s: Age = None,
    attribute: NewAttributes = None,
    partitions: Partitions = 1,
    own_log: OwnLog = False,
    mode: Mode = None,
    retention_bytes: policy.RetentionBytes = None,
    compact: policy.Compact = None,
    min_compaction_lag_ms: policy.MinLag = None,
    max_compaction_lag_ms: policy.MaxLag = None,
    min_cleanable_dirty_ratio: policy.DirtyRatio = None,
    delete_retention_ms: policy.DeleteRetention = None,
    protected: Protected = None,
    expire_after_s: ExpireAfter = None,
) -> None:
    """Create one or more channels."""
    session: Session = ctx.obj
    session.writable()
    compaction = policy.compaction_from(
        compact,
        (min_compaction_lag_ms, max_compaction_lag_ms),
        min_cleanable_dirty_ratio,
        delete_retention_ms,
    )
    is_one = len(names) == 1 and names != ["-"]
    if names == ["-"]:
        what = "the list of names"
        names = lines_of_text(decode_text(read_small(sys.stdin.buffer, what, 16), what))

    wanted: dict[str, Any] = {
        "retention_age_s": retention_age_s,
        "attributes": attributes_of(attribute),
        "partitions": partitions,
        "own_log": own_log,
        "mode": mode,
        "compact": compaction or False,
        "retention_bytes": retention_bytes,
        "protected": bool(protected),
        "expire_after_s": expire_after_s,
    }

    async def work(client: StreamingClient) -> None:
        channels = await _create_all(client, names, {"exist_ok": exist_ok, **wanted})
        for channel in channels if exist_ok else ():
            differs = _differences(channel, wanted)
            differs["compact"] = not policy.is_met(compaction, channel.compaction)
            if channel.settings_withheld:
                differs = {"partitions": differs["partitions"]}
                warn(f"the settings of {channel.name} are {WITHHELD}")
            warn_of_existing(f"channel {channel.name}", differs)
        _print_created(session, channels, is_one=is_one)

    with_streaming(session, work, timeout_s=ASK_TIMEOUT_S)


async def _create_all(
    client: StreamingClient, names: list[str], options: dict[str, Any]
) -> list[ClientChannel]:
    try:
        return await client.create_channels(names, **options)
    except WoodpeckerError as error:
        if len(names) > 1 and not isinstance(error, InvalidRequest):
            error.args = (f"{error}; other channels of the list may have been created",)
        raise


def _differences(channel: ClientChannel, wanted: dict[str, Any]) -> dict[str, bool]:
    return {
        "partitions": wanted["partitions"] not in (1, channel.partitions),
        "retention_age_s": wanted["retention_age_s"] not in (None, channel.retention_age_s or 0),
        "retention_bytes": wanted["retention_bytes"] not in (None, channel.retention_bytes or 0),
        "attribute": not wanted["attributes"].items() <= channel.attributes.items(),
        "own_log": wanted["own_log"] and not channel.own_log,
        "mode": wanted["mode"] not in (None, channel.mode),
        "protected": wanted["protected"] and not channel.protected,
        "expire_after_s": wanted["expire_after_s"] not in (None, channel.expire_after_s or 0),
    }


def _print_created(session: Session, channels: list[ClientChannel], *, is_one: bool) -> None:
    if session.is_json:
        facts = [{"name": c.name, "vcid": c.vcid, "pchannel": c.pchannel} for c in channels]
        print_json(facts[0] if is_one else facts)
        return
    for channel in channels:
        print(f"channel {channel.name} is ready, with {counted(channel.partitions, 'partition')}")


def bookmark(ctx: typer.Context, name: ChannelName) -> None:
    """Print a bookmark for the current end of a channel.

    Take it before you read, and pass it to `produce --unchanged-since`.
    """
    session: Session = ctx.obj

    async def work(client: StreamingClient) -> str:
        from woodpecker.base.runtime.waves import in_waves
        from woodpecker.streaming.client.layout import REFRESHES_AT_ONCE
        from woodpecker.streaming.core.bookmarks import bookmark_of

        channel = await client.open_channel(name)
        parts = [channel.partition(number) for number in range(channel.partitions)]
        # A reader would not get what lies behind an open Kafka transaction.
        ends = in_waves(lambda part: part.read_point(stable=True), parts, REFRESHES_AT_ONCE)
        return bookmark_of(await ends)

    found = with_streaming(session, work)
    if session.is_json:
        print_json({"name": name, "bookmark": found})
    else:
        print(found)


def describe(ctx: typer.Context, name: ChannelName) -> None:
    """Show the settings, size, partitions, subscriptions and replicas of a channel."""
    session: Session = ctx.obj

    async def work(admin: AdminClient) -> dict[str, Any]:
        from woodpecker.kafka.topics.topic_settings import caveats_of
        from woodpecker.streaming.client.describing import activity_in
        from woodpecker.streaming.client.locating import partitions_of
        from woodpecker.streaming.client.policy import compaction_of
        from woodpecker.streaming.client.read_points import read_points
        from woodpecker.streaming.core.channels.protection import is_protected
        from woodpecker.streaming.core.mirror.source import source_of
        from woodpecker.streaming.requests import ListCursors

        info = await admin.channel(name)
        what = f"describe channel {name!r}"
        parts = await partitions_of(admin.environment, info)
        first, *others = await read_points(admin.environment, parts)
        cursors = ListCursors(pchannel=info.pchannel, vcid=info.vcid)
        listed = await admin.ask_owner(info.pchannel, cursors, what)
        replicas = None if info.topic else await _replicas_of(admin.environment, name)
        position, source = first.position, source_of(info.attributes)
        return {
            **facts_of(info, activity_in([first, *others])),
            "compaction": compaction_of(info),
            "protected": is_protected(info.attributes),
            "mirror": None if source is None else asdict(source),
            "not_enforced": caveats_of(info),
            "read_point": {"seq": position.seq, "tick": position.tick, "term": position.term},
            "cursors": list(map(_cursor, listed.cursors)),
            "replicas": replicas,
            "parts": [
                {"vcid": partition.vcid, "pchannel": partition.pchannel} for partition in parts
            ],
            "read_bytes": sum(point.read_bytes for point in (first, *others)),
            "own_bytes": sum(point.own_bytes for point in (first, *others)),
            "stored_bytes": sum(point.stored_bytes for point in (first, *others)),
            "archived_bytes": sum(point.archived_bytes for point in (first, *others)),
            "snapshot_bytes": sum(replica.stored_bytes for replica in replicas or ()),
        }

    found = with_admin(session, work)
    if session.is_json:
        print_json(found)
    else:
        _print_description(name, found)


async def _replicas_of(env: Environment, name: str) -> Sequence[ReplicaDescription] | None:
    """Return a channel's replicas, or None if the service does not tell."""
    from woodpecker.streaming.client.replicas.descriptions import describe_replicas

    with suppress(InvalidRequest, NotFound):
        return await describe_replicas(env, name)
    return None


def _print_description(name: str, found: dict[str, Any]) -> None:
    from woodpecker.cli.channel.replicas import summary
    from woodpecker.streaming.core.channels.topic_attributes import ACTIVE_PREFIX

    del found["epoch"]  # for Kafka's clients only
    attributes, cursors, point = found.pop("attributes"), found.pop("cursors"), found["read_point"]
    found["read_point"] = f"seq {point['seq']}, tick {point['tick']}"
    found["attributes"] = "\n".join(
        one_line(f"{key}={text}")
        for key, text in attributes.items()
        if not key.startswith(ACTIVE_PREFIX)
    )
    for key in ("retention_age_s", "retention_bytes"):
        found[key] = policy.limit_text(found[key])
    found["cursors"] = "\n".join(
        f"{c['cursor']}: acknowledged up to seq {c['seq']}.{c['index']}" for c in cursors
    )
    if described := found.pop("replicas"):
        found["replicas"] = "\n".join(map(summary, described))
    if found["expire_after_s"] is None:
        del found["expire_after_s"]
    found["last_message"] = last_message_text(found.pop("last_message_ms"))
    found["mode"] = found["mode"] or "that of the cluster"
    found["compaction"] = policy.compaction_text(found["compaction"])
    if source := found.pop("mirror"):
        found["mirror"] = (
            f"a read-only copy of the topic at {one_line(source['servers'])}, whose retention it "
            "follows\n`woodpecker mirror status` shows its lag"
        )
    if reasons := found.pop("not_enforced"):
        found["not_enforced"] = "\n".join(f"{key}: {text}" for key, text in reasons.items())
    parts = found.pop("parts")
    if len(parts) > 1:
        found["parts"] = "\n".join(
            f"{name}:{at}: number {partition['vcid']} on {partition['pchannel']}"
            for at, partition in enumerate(parts)
        )
    stored, archived = (bytes_text(found.pop(key)) for key in ("stored_bytes", "archived_bytes"))
    found["size"] = f"{stored}, of which {archived} in the archive"
    if saved := found.pop("snapshot_bytes"):
        found["size"] += f", and {bytes_text(saved)} in the snapshots of replicas"
    found["reading"] = _reading(found.pop("read_bytes"), found.pop("own_bytes"))
    if found.pop("settings_withheld"):
        found = {key: value for key, value in found.items() if key not in SETTINGS}
        found["settings"] = WITHHELD
    print_facts(found)


def _reading(read_bytes: int, own_bytes: int) -> str:
    """What its neighbours in the log cost those who are behind."""
    if not read_bytes:
        return "no consumer has had to read from the log"
    ratio = read_bytes / max(own_bytes, 1)
    text = f"{ratio:.1f} bytes read from the log for each byte delivered"
    if ratio <= MOST_READ or not own_bytes:
        return text
    return f"{text}; a channel created with --own-log would read less"


def alter(
    ctx: typer.Context,
    name: ChannelName,
    partitions: Annotated[
        int | None, typer.Option(min=1, metavar="N", help="Increase the number of partitions to N.")
    ] = None,
    retention_age_s: NewAge = None,
    attribute: Attributes = None,
    retention_bytes: policy.RetentionBytes = None,
    compact: policy.Compact = None,
    min_compaction_lag_ms: policy.MinLag = None,
    max_compaction_lag_ms: policy.MaxLag = None,
    min_cleanable_dirty_ratio: policy.DirtyRatio = None,
    delete_retention_ms: policy.DeleteRetention = None,
    protected: Protected = None,
    expire_after_s: ExpireAfter = None,
    force: ForcedGrowth = False,
    if_number: IfNumber = None,
    yes: Yes = False,
) -> None:
    """Change the settings of a channel.

    Settings that you do not give keep their values. If the change makes messages expire that the
    channel has now, the command counts them and asks. It also asks if the whole channel may then
    expire at once.
    """
    session: Session = ctx.obj
    session.writable()
    attributes = attributes_of(attribute)
    compaction = policy.compaction_from(
        compact,
        (min_compaction_lag_ms, max_compaction_lag_ms),
        min_cleanable_dirty_ratio,
        delete_retention_ms,
    )
    given = {partitions, retention_age_s, retention_bytes, compact, protected, expire_after_s}
    if given == {None} and not attributes:
        raise InvalidRequest(
            "nothing to change: give --partitions, --retention-age-s, --retention-bytes, --compact, "
            "--protected, --expire-after-s or --attribute"
        )
    _check_number(session, name, None if yes else if_number)
    if not yes and (expire_after_s or protected is False or attributes):
        _confirm_expiry(session, name, expire_after_s, protected, attributes)
    if not yes and (retention_age_s or retention_bytes or compact is not None or attributes):
        _confirm_change(session, name, retention_age_s, retention_bytes, compaction, attributes)

    async def work(client: StreamingClient) -> None:
        channel = await client.alter_channel(
            name,
            partitions=partitions,
            retention_age_s=retention_age_s,
            attributes=attributes,
            compact=compaction,
            retention_bytes=retention_bytes,
            protected=protected,
            expire_after_s=expire_after_s,
            force=force,
            if_vcid=if_number,
        )
        facts = {field: getattr(channel, field) for field in ALTERED}
        if channel.settings_withheld:
            facts["settings_withheld"] = True
        session.report(facts, f"changed channel {name}")

    with_streaming(session, work, timeout_s=ASK_TIMEOUT_S)


def _check_number(session: Session, name: str, number: int | None) -> None:
    """Refuse a command for an earlier channel of this name before it asks about the present one."""
    from woodpecker.streaming.client.locating import locate
    from woodpecker.streaming.core.refusals import other_number

    if number is None:
        return
    info, *_ = with_streaming(
        session, lambda client: locate(client.environment, name), timeout_s=ASK_TIMEOUT_S
    )
    if info.vcid != number:
        raise NotFound(other_number(name, info.vcid, number))


def _confirm_expiry(
    session: Session,
    name: str,
    after_s: int | None,
    protected: bool | None,
    attributes: dict[str, str],
) -> None:
    from woodpecker.cli.channel.expiring import confirm_losses, whole_loss
    from woodpecker.streaming.client.policy import expiry_in, protection_in

    given = (*attributes.items(), *expiry_in(after_s), *protection_in(protected))
    confirm_losses(
        with_streaming(
            session, lambda client: whole_loss(client, name, given), timeout_s=ASK_TIMEOUT_S
        )
    )


def _confirm_change(
    session: Session,
    name: str,
    age_s: int | None,
    size_bytes: int | None,
    compaction: Compaction | bool | None,
    attributes: dict[str, str],
) -> None:
    from woodpecker.cli.channel.expiring import confirm_losses, losses
    from woodpecker.streaming.client.locating import locate
    from woodpecker.streaming.client.policy import as_attributes, settings_in
    from woodpecker.streaming.core.channels.keeping import altered
    from woodpecker.streaming.core.channels.topic_policy import Options
    from woodpecker.streaming.core.refusals import Refused

    compact, settings = None if compaction is None else bool(compaction), settings_in(compaction)
    options = Options(compact=compact, retention_bytes=size_bytes, retention_age_s=age_s)
    given = (*attributes.items(), *as_attributes(settings))

    async def work(client: StreamingClient) -> list[str]:
        info, *_ = await locate(client.environment, name)
        # The coordinator refuses what is invalid, and says why.
        with suppress(Refused):
            new = altered((info.attributes, info.retention_age_s), options, given, settings)
            return [] if info.topic or (age_s or 0) < 0 else await losses(client, [(info, new)])
        return []

    confirm_losses(with_streaming(session, work, timeout_s=ASK_TIMEOUT_S))


def _cursor(state: CursorState) -> dict[str, Any]:
    return {
        "cursor": state.cursor,
        "seq": state.done.seq,
        "index": state.done.index,
        "generation": state.generation,
        "holder": state.holder,
    }


def delete(
    ctx: typer.Context,
    name: Annotated[
        str | None,
        typer.Argument(
            metavar="[NAME]", help="The name of the channel.", autocompletion=channel_names
        ),
    ] = None,
    prefix: Prefix = None,
    yes: Yes = False,
    missing_ok: Annotated[
        bool, typer.Option("--missing-ok", help="Succeed if the channel does not exist.")
    ] = False,
    if_number: IfNumber = None,
    unchanged_since: Annotated[
        str | None,
        typer.Option(
            metavar="BOOKMARK",
            help="Delete it only if nothing was written since this bookmark of `channel bookmark`, "
            "or this position. Otherwise the exit code is 6.",
        ),
    ] = None,
    erase: Annotated[
        bool, typer.Option("--erase", help="End only once the bytes have left the store.")
    ] = False,
) -> None:
    """Delete a channel with all its messages, subscriptions and replicas' snapshots."""
    session: Session = ctx.obj
    session.writable()
    if prefix is not None:
        if (name, if_number, unchanged_since) != (None, None, None):
            raise InvalidRequest("--prefix excludes NAME, --if-number and --unchanged-since")
        delete_under(session, prefix, yes=yes, missing_ok=missing_ok, erase=erase)
        return
    if name is None:
        raise InvalidRequest("give the NAME of a channel, or --prefix")
    since = ... if unchanged_since is None else unchanged_since
    holders: list[str] = []
    if confirming.can_ask() and not yes:
        from woodpecker.cli.channel.replicas import summary

        if not (missing_ok or erase):
            _check_number(session, name, if_number)
        found = with_admin(session, lambda admin: _replicas_of(admin.environment, name))
        for replica in found or ():
            print(f"This also deletes replica {summary(replica)}.", file=sys.stderr)
        holders = with_streaming(
            session, lambda client: holders_of_deletion(client, name), timeout_s=ASK_TIMEOUT_S
        )
    what = f"delete channel {name} and all of its messages and snapshots"
    confirm(what + needed_by(holders), yes=yes)

    async def work(client: StreamingClient) -> None:
        try:
            await client.delete_channel(name, if_vcid=if_number, unchanged_since=since, erase=erase)
        except NotFound:
            if not missing_ok:
                raise
        session.report({"name": name, "deleted": True}, f"deleted channel {name}")

    with_streaming(session, work, timeout_s=ASK_TIMEOUT_S)
