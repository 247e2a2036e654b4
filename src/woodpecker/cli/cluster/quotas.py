"""``woodpecker quota set|list|remove``, for limits shared by the channels under a prefix."""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.cluster.users import change, load_rules
from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.common.output import bytes_text, counted, print_json, print_table, warn
from woodpecker.cli.common.session import Session
from woodpecker.cli.log.plan import parse_size
from woodpecker.errors import InvalidRequest, NotFound

if TYPE_CHECKING:
    from woodpecker.streaming.core.access.grants import Quota, Rules

MOST_BYTES = 10**18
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
        int | None, typer.Option(min=1, help="The maximum number of channels.")
    ] = None,
    consumers: Annotated[
        int | None, typer.Option(min=1, help="The maximum number of concurrent consumers.")
    ] = None,
    modes: Annotated[
        str | None,
        typer.Option(
            metavar="MODE,...|none", help="The modes that a new channel may choose. [default: all]"
        ),
    ] = None,
) -> None:
    """Set the limits that all matching channels share.

    Limits that you do not give are removed from the quota.
    """
    from woodpecker.streaming.core.access.grants import Quota

    quota = Quota(
        bytes_s=_limit(rate, "--rate"),
        bytes_kept=_limit(kept, "--kept"),
        channels=channels or 0,
        consumers=consumers or 0,
        read_bytes_s=_limit(read_rate, "--read-rate"),
        modes=_modes(modes),
    )
    hint = "to set one, give --read-rate, --rate, --kept, --channels, --consumers or --modes"
    before = _change(ctx, names, quota, f"the quota of {names} is {_text(quota)}", hint)
    unset, given = asdict(Quota()), asdict(quota)
    removed = replace(before, **{name: unset[name] for name in unset if given[name] != unset[name]})
    if removed != Quota():
        warn(f"limits that were not given again are removed: {_text(removed)}")


def _limit(text: str | None, flag: str) -> int:
    """Return a limit in bytes, where 0 means none. Raises: InvalidRequest."""
    if text is None:
        return 0
    size = parse_size(text, flag)
    if not 1 <= size <= MOST_BYTES:
        raise InvalidRequest(f"{flag} {text!r}: must be between 1 byte and 1,000,000 TB, as in 5MB")
    return int(size)


def _modes(text: str | None) -> tuple[str, ...] | None:
    from woodpecker.streaming.core.channels.modes import CHOICES, MODES

    if text is None:
        return None
    given = {one.strip().lower() for one in text.split(",")}
    if given != {"none"} and not given.issubset(MODES):
        raise InvalidRequest(f"--modes {text!r}: give some of {CHOICES}, with commas, or none")
    return tuple(one for one in MODES if one in given)


def remove(ctx: typer.Context, names: Names) -> None:
    """Remove a quota."""
    from woodpecker.streaming.core.access.grants import Quota

    hint = "`woodpecker quota list` shows them"
    _change(ctx, names, Quota(), f"the quota of {names} is removed", hint)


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


def _change(ctx: typer.Context, names: str, quota: Quota, text: str, hint: str) -> Quota:
    """Store the quota and return the one that it replaces.

    Raises: NotFound, with ``hint``, if there is neither an old quota nor a new limit.
    """
    from woodpecker.streaming.core.access import users

    replaced = users.NO_QUOTA

    def decide(before: Rules) -> Rules:
        nonlocal replaced
        replaced = before.quotas.get(names, users.NO_QUOTA)
        if quota == users.NO_QUOTA and names not in before.quotas:
            raise NotFound(f"there is no quota for {names!r}; {hint}")
        return users.with_quota(before, names, quota)

    change(ctx, decide, text, waits=True)
    return replaced
