"""``woodpecker quota set|list|remove``, for limits shared by the channels under a prefix."""

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.cli.cluster.users import change, load_rules
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.output import bytes_text, counted, print_json, print_table
from woodpecker.cli.common.session import Session
from woodpecker.cli.log.plan import parse_size
from woodpecker.errors import InvalidRequest, NotFound

if TYPE_CHECKING:
    from woodpecker.streaming.core.access.grants import Quota, Rules

MOST_BYTES = MOST_COUNT = 10**18
UNLIMITED = "unlimited"
Names = Annotated[
    str, typer.Argument(metavar="CHANNELS", help="A channel name, or a prefix followed by *.")
]


def add_to(app: typer.Typer) -> None:
    """Register the commands of this file."""
    group = CommandGroup(
        help="Limit throughput, storage, channels, consumers and modes.\n\nAll channels that match a "
        "quota's name share its limits."
    )
    group.command("set")(set_quota)
    group.command("list")(list_quotas)
    group.command("remove")(remove)
    app.add_typer(group, name="quota")


def set_quota(
    ctx: typer.Context,
    names: Names,
    rate: Annotated[
        str | None,
        typer.Option(
            metavar="SIZE/s", help="The bytes that may be written per second, such as 5MB/s."
        ),
    ] = None,
    read_rate: Annotated[
        str | None,
        typer.Option(
            metavar="SIZE/s", help="The bytes that may be read per second, such as 20MB/s."
        ),
    ] = None,
    kept: Annotated[
        str | None, typer.Option(metavar="SIZE", help="The bytes that may be stored, such as 10GB.")
    ] = None,
    channels: Annotated[
        str | None, typer.Option(metavar="COUNT", help="The maximum number of channels.")
    ] = None,
    consumers: Annotated[
        str | None,
        typer.Option(metavar="COUNT", help="The maximum number of concurrent consumers."),
    ] = None,
    modes: Annotated[
        str | None,
        typer.Option(metavar="MODE,...|none|all", help="The modes that a new channel may choose."),
    ] = None,
) -> None:
    """Set the limits that all matching channels share.

    Limits that you do not give stay as they are. To remove a limit, give it as `unlimited`.
    """
    from woodpecker.streaming.core.access import users

    flags = (
        ("bytes_s", _size, rate, "--rate"),
        ("read_bytes_s", _size, read_rate, "--read-rate"),
        ("bytes_kept", _size, kept, "--kept"),
        ("channels", _count, channels, "--channels"),
        ("consumers", _count, consumers, "--consumers"),
    )
    limits: dict[str, Any] = {
        field: 0 if text == UNLIMITED else parse(text, flag)
        for field, parse, text, flag in flags
        if text is not None
    }
    if modes is not None:
        limits["modes"] = _modes(modes)
    if not limits:
        raise InvalidRequest(
            "give --read-rate, --rate, --kept, --channels, --consumers or --modes. "
            "`woodpecker quota remove` removes all limits"
        )

    def decide(before: Rules) -> Rules:
        quota = replace(before.quotas.get(names, users.NO_QUOTA), **limits)
        return users.with_quota(before, names, quota)

    def describe(after: Rules) -> str:
        return f"the quota of {names} is {_text(after.quotas.get(names, users.NO_QUOTA))}"

    change(ctx, decide, describe, waits=True)


def _size(text: str, flag: str) -> int:
    size = parse_size(text, flag)
    if not 1 <= size <= MOST_BYTES:
        raise InvalidRequest(f"{flag} {text!r}: must be between 1 byte and 1,000,000 TB, as in 5MB")
    return int(size)


def _count(text: str, flag: str) -> int:
    with suppress(ValueError):
        if 1 <= int(text) <= MOST_COUNT:
            return int(text)
    raise InvalidRequest(f"{flag} {text!r}: give a whole number from 1 to 10^18, or {UNLIMITED}")


def _modes(text: str) -> tuple[str, ...] | None:
    from woodpecker.streaming.core.channels.modes import CHOICES, MODES

    if text in ("all", UNLIMITED):
        return None
    given = {part.strip().lower() for part in text.split(",")}
    if given != {"none"} and not given.issubset(MODES):
        raise InvalidRequest(
            f"--modes {text!r}: give some of {CHOICES}, with commas, or none or all"
        )
    return tuple(mode for mode in MODES if mode in given)


def remove(ctx: typer.Context, names: Names) -> None:
    """Remove a quota."""
    from woodpecker.streaming.core.access import users

    def decide(before: Rules) -> Rules:
        if names not in before.quotas:
            raise NotFound(f"there is no quota for {names!r}; `woodpecker quota list` shows them")
        return users.with_quota(before, names, users.NO_QUOTA)

    change(ctx, decide, f"the quota of {names} is removed", waits=True)


def list_quotas(ctx: typer.Context) -> None:
    """List the quotas and their limits."""
    session: Session = ctx.obj
    quotas = session.with_client(load_rules, reads=True).quotas
    if session.is_json:
        print_json([_facts(names, quota) for names, quota in quotas.items()])
        return
    rows = [
        (
            names,
            f"{bytes_text(quota.bytes_s)}/s" if quota.bytes_s else "",
            bytes_text(quota.bytes_kept) if quota.bytes_kept else "",
            quota.channels or "",
            quota.consumers or "",
            f"{bytes_text(quota.read_bytes_s)}/s" if quota.read_bytes_s else "",
            _modes_text(quota),
        )
        for names, quota in quotas.items()
    ]
    print_table(("names", "rate", "kept", "channels", "consumers", "read rate", "modes"), rows)


def _modes_text(quota: Quota) -> str:
    return "" if quota.modes is None else ",".join(quota.modes) or "none"


def _facts(names: str, quota: Quota) -> dict[str, object]:
    return {
        "names": names,
        "bytes_s": quota.bytes_s or None,
        "bytes_kept": quota.bytes_kept or None,
        "channels": quota.channels or None,
        "consumers": quota.consumers or None,
        "read_bytes_s": quota.read_bytes_s or None,
        "modes": quota.modes,
    }


def _text(quota: Quota) -> str:
    found = [
        f"{bytes_text(quota.bytes_s)}/s" if quota.bytes_s else "",
        f"{bytes_text(quota.read_bytes_s)}/s read" if quota.read_bytes_s else "",
        f"{bytes_text(quota.bytes_kept)} kept" if quota.bytes_kept else "",
        f"{counted(quota.channels, 'channel')}" if quota.channels else "",
        f"{counted(quota.consumers, 'consumer')}" if quota.consumers else "",
        "" if quota.modes is None else f"modes {_modes_text(quota)}",
    ]
    return ", ".join(part for part in found if part) or "none"
