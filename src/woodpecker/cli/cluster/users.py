"""``woodpecker user``, which manages users, their keys and passwords, and their grants."""

import shlex
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.base.text import encoding_of
from woodpecker.cli.cluster.audit import note
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.output import print_json, print_table, time_text
from woodpecker.cli.common.session import Session
from woodpecker.errors import InvalidRequest, NotFound

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.streaming.core.access.grants import Grant, Rules, User

PASSWORD_MAX_BYTES = 1024

UserName = Annotated[str, typer.Argument(metavar="USER", help="The name of the user.")]
Holder = Annotated[
    str, typer.Argument(metavar="USER", help="A user, or Group:NAME for a group that tokens name.")
]
RightName = Annotated[
    str,
    typer.Argument(
        metavar="RIGHT", help="The permission: read, write, manage, save, use or operate."
    ),
]
Names = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="CHANNELS...",
        help="Channel names, or prefixes followed by *. For use, the names of subscriptions, "
        "queues, groups or replicas.",
    ),
]
Readable = Annotated[
    list[str] | None,
    typer.Option(
        "--read", metavar="NAMES", help="Allow consuming from these channels. Can be repeated."
    ),
]
Writable = Annotated[
    list[str] | None,
    typer.Option(
        "--write", metavar="NAMES", help="Allow producing to these channels. Can be repeated."
    ),
]
Manageable = Annotated[
    list[str] | None,
    typer.Option(
        "--manage",
        metavar="NAMES",
        help="Allow creating and deleting these channels. Can be repeated.",
    ),
]
Saveable = Annotated[
    list[str] | None,
    typer.Option(
        "--save",
        metavar="NAMES",
        help="Allow saving snapshots of replicas of these channels. Can be repeated.",
    ),
]
Usable = Annotated[
    list[str] | None,
    typer.Option(
        "--use",
        metavar="NAMES",
        help="Allow using, resetting and deleting the subscriptions, queues, groups and replicas "
        "with these names, whoever has created them. Can be repeated.",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(help="Manage the users of the streaming service and their permissions.")
    group.command("add")(add)
    group.command("password")(password)
    group.command("list")(list_users)
    group.command("groups")(list_groups)
    group.command("remove")(remove)
    group.command("grant")(grant)
    group.command("revoke")(revoke)
    group.command("renew-secret")(renew_secret)
    app.add_typer(group, name="user")


def add(
    ctx: typer.Context,
    name: UserName,
    read: Readable = None,
    write: Writable = None,
    manage: Manageable = None,
    save: Saveable = None,
    use: Usable = None,
    operate: Annotated[
        bool, typer.Option("--operate", help="Allow draining nodes and moving pchannels.")
    ] = False,
    certificate: Annotated[
        str | None,
        typer.Option(
            metavar="NAME",
            help="Identify the user by this common name in a client certificate, and create no key.",
        ),
    ] = None,
    no_key: Annotated[
        bool, typer.Option("--no-key", help="Create no key, for a user who logs in with OAuth.")
    ] = False,
) -> None:
    """Add a user, or add a second key to an existing user.

    The key is printed only once.
    """
    from woodpecker.streaming.core.access.users import make_grant

    session: Session = ctx.obj
    given = {"read": read, "write": write, "manage": manage, "save": save, "use": use}
    given["operate"] = ["*"] if operate else None
    grants = [make_grant(right, names) for right, all_ in given.items() for names in all_ or ()]

    async def work(client: Client) -> tuple[str, Rules, Rules]:
        from woodpecker.app.dialing import access_to_change
        from woodpecker.cli.cluster.unmatched_rules import warn_of_unmatched

        records = await access_to_change(client)
        before = await records.load()
        key = await records.add_key(
            name,
            certificate=certificate or "",
            grants=grants,
            with_key=certificate is None and not no_key,
        )
        rights = " ".join(f"{grant.right} {grant.names}" for grant in grants)
        await note(
            client, f"user {name} is added, or has a new key; granted: {rights or 'nothing'}"
        )
        await warn_of_unmatched(session, client, before, after := await records.load())
        return key, before, after

    key, before, rules = session.with_client(work)
    user = rules.users[name]
    if key:
        _warn_of_other_salt(user)
    if session.is_json:
        print_json({**_facts(user), "credential": key or None})
        return
    if key:
        print(key)
    _tell(f"user {name} can now log in{' with this key' if key else ''}", before)


def _warn_of_other_salt(user: User) -> None:
    if any(stored.salt != user.salt for stored in user.passwords):
        typer.echo(
            "this key does not work with SCRAM, because Kafka's tools have set a password for the "
            f"user: to use both, set it again with `woodpecker user password {shlex.quote(user.name)}`",
            err=True,
        )


def password(
    ctx: typer.Context,
    name: UserName,
    removes: Annotated[bool, typer.Option("--remove", help="Remove the password.")] = False,
) -> None:
    """Set a user's password for Kafka's clients and the console, and add the user if needed.

    It asks for the password on a terminal, and otherwise reads it from standard input.
    """
    from woodpecker.streaming.core.access import users

    session: Session = ctx.obj
    if removes:
        user = session.with_client(load_rules, reads=True).users.get(name)
        if user is None or not user.passwords:
            raise NotFound(f"there is no user {name!r} with a password; see `woodpecker user list`")
        text = f"the password of user {name} is removed"
        change(ctx, lambda before: users.without_passwords(before, name), text)
        return
    chosen = _read_password()

    async def work(client: Client) -> tuple[Rules, Rules]:
        from woodpecker.app.dialing import access_to_change

        records = await access_to_change(client)
        before = await records.load()
        rules = await records.set_password(name, chosen)
        await note(client, f"user {name} has a new password")
        await records.wait_until_known()
        return before, rules

    before, rules = session.with_client(work)
    if session.is_json:
        print_json(_facts(rules.users[name]))
    else:
        _tell(f"user {name} can now log in with this password", before)


def _read_password() -> str:
    if sys.stdin.isatty():
        return str(typer.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
    data = sys.stdin.buffer.read(PASSWORD_MAX_BYTES + 1)
    # Windows PowerShell writes UTF-16, and some editors begin a file with a byte order mark.
    encoding, mark_bytes = encoding_of(data)
    try:
        text = data[mark_bytes:].decode(encoding).rstrip("\r\n")
    except UnicodeDecodeError:
        raise InvalidRequest("the password on standard input is not UTF-8") from None
    if not text or len(data) > PASSWORD_MAX_BYTES or any(char in text for char in "\0\r\n"):
        raise InvalidRequest(
            f"give the password on standard input, as one line of up to {PASSWORD_MAX_BYTES} bytes"
        )
    return text


def _tell(text: str, before: Rules) -> None:
    """Report on stderr, because stdout has only the key."""
    typer.echo(text, err=True)
    if not before.users:
        typer.echo(
            "this is the first user: from now on, the service refuses clients that have "
            "neither a user's credentials nor the cluster's secret",
            err=True,
        )


def list_users(ctx: typer.Context) -> None:
    """List the users with their keys and permissions."""
    from woodpecker.streaming.core.access.grants import grant_texts

    session: Session = ctx.obj
    rules = session.with_client(load_rules, reads=True)
    if session.is_json:
        print_json([_facts(user) for user in rules.users.values()])
        return
    acls = Counter(acl.user for acl in rules.acls)
    rows = [
        (
            user.name,
            ", ".join(
                f"{key.number} (created {time_text(key.created_us // 1000)})" for key in user.keys
            ),
            user.certificate,
            ", ".join(grant_texts(rules, user.name, user.grants)),
            ", ".join(stored.mechanism for stored in user.passwords),
            str(acls[user.name] + acls["*"] or ""),
        )
        for user in rules.users.values()
    ]
    print_table(("user", "keys", "certificate", "grants", "passwords", "acls"), rows)


def list_groups(ctx: typer.Context) -> None:
    """List the groups of users that have grants or ACLs.

    The issuer of the OAuth tokens decides who belongs to them.
    """
    session: Session = ctx.obj
    rules = session.with_client(load_rules, reads=True)
    acls = Counter(acl.group for acl in rules.acls if acl.group)
    groups = {name: rules.groups.get(name, ()) for name in sorted({*rules.groups, *acls})}
    if session.is_json:
        print_json(
            [
                {"name": name, "grants": _grant_facts(grants), "acls": acls[name]}
                for name, grants in groups.items()
            ]
        )
        return
    rows = [
        (name, ", ".join(f"{held.right} {held.names}" for held in grants), str(acls[name] or ""))
        for name, grants in groups.items()
    ]
    print_table(("group", "grants", "acls"), rows)


async def load_rules(client: Client) -> Rules:
    """Read the users and quotas of the store."""
    from woodpecker.app.streaming import access_of

    return await access_of(client).load()


def _grant_facts(grants: Sequence[Grant]) -> list[dict[str, str]]:
    return [{"right": grant.right, "names": grant.names} for grant in grants]


def _facts(user: User) -> dict[str, object]:
    return {
        "name": user.name,
        "keys": [{"number": key.number, "created_us": key.created_us} for key in user.keys],
        "certificate": user.certificate or None,
        "grants": _grant_facts(user.grants),
        "passwords": [
            {"mechanism": stored.mechanism, "iterations": stored.iterations}
            for stored in user.passwords
        ],
    }


def remove(
    ctx: typer.Context,
    name: UserName,
    key: Annotated[
        int | None, typer.Option(metavar="N", help="Remove only this key, and keep the user.")
    ] = None,
) -> None:
    """Remove a user or one of their keys.

    Clients that use the removed credentials are disconnected within seconds. A user's grants go
    with them, and so do the ACLs that allow something to their name.
    """
    from woodpecker.streaming.core.access import users

    def decide(before: Rules) -> Rules:
        if key is None:
            # A later user of this name, or a token with it, would have these permissions.
            return users.without_allowances(users.without_user(before, name), name)
        return users.without_key(before, name, key)

    what = f"user {name}" if key is None else f"key {key} of user {name}"
    change(ctx, decide, f"{what} is removed")


def grant(ctx: typer.Context, name: Holder, right: RightName, names: Names = None) -> None:
    """Give a user or a group a permission.

    For example: woodpecker user grant alice write 'team-a.*'
    """
    from woodpecker.streaming.core.access import users

    grants = _grants(right, names)
    text = _said(name, "may", grants)
    change(ctx, lambda before: users.granted(before, name, grants), text, waits=True)


def revoke(ctx: typer.Context, name: Holder, right: RightName, names: Names = None) -> None:
    """Take a permission away from a user or a group.

    Name the channels exactly as they were granted.
    """
    from woodpecker.streaming.core.access import users

    grants = _grants(right, names)
    text = _said(name, "may no longer", grants)
    change(ctx, lambda before: users.revoked(before, name, grants), text)


def renew_secret(ctx: typer.Context) -> None:
    """Replace the cluster's secret without printing it.

    Run this after you revoke someone's access to the store. It takes 15 seconds, during which the
    old secret stays valid. A secret that members read from a file does not change.
    """
    session: Session = ctx.obj
    text = "members know one another by a new secret"

    async def work(client: Client) -> None:
        from woodpecker.app.dialing import access_to_change

        await (await access_to_change(client)).renew_secret()
        await note(client, text)

    session.with_client(work)
    session.report({"done": text}, text)


def _grants(right: str, names: Sequence[str] | None) -> list[Grant]:
    from woodpecker.streaming.core.access.grants import Right
    from woodpecker.streaming.core.access.users import make_grant

    if not names and right != Right.OPERATE:
        what = "subscriptions, queues, groups or replicas" if right == Right.USE else "channels"
        raise InvalidRequest(f"{right}: name the {what}, or give '*' for all of them")
    return [make_grant(right, name) for name in names or ["*"]]


def _said(name: str, may: str, grants: Sequence[Grant]) -> str:
    names = " ".join(grant.names for grant in grants)
    holder = name if name.startswith("Group:") else f"user {name}"
    return f"{holder} {may} {grants[0].right} {names}"


def change(
    ctx: typer.Context,
    decide: Callable[[Rules], Rules],
    text: str | Callable[[Rules], str],
    *,
    waits: bool = False,
) -> None:
    """Change the rules, note it for the audit trail, and say ``text`` about the new rules.

    With ``waits``, return only when the running members know the change.
    """
    session: Session = ctx.obj

    seen: list[Rules] = []

    def decided(before: Rules) -> Rules:
        seen.append(before)
        return decide(before)

    async def work(client: Client) -> str:
        from woodpecker.app.dialing import access_to_change
        from woodpecker.cli.cluster.unmatched_rules import warn_of_unmatched

        records = await access_to_change(client)
        after = await records.change(decided)
        await note(client, done := text if isinstance(text, str) else text(after))
        await warn_of_unmatched(session, client, seen[0], after)
        if seen[0].is_open and not after.is_open:
            typer.echo("from now on, the service refuses clients that do not log in", err=True)
        if waits:
            await records.wait_until_known()
        return done

    done = session.with_client(work)
    session.report({"done": done}, done)
