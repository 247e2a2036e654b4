"""``woodpecker channel delete --prefix``."""

from typing import Annotated

import typer

from woodpecker.base.text import counted, first_few
from woodpecker.cli.common import confirming
from woodpecker.cli.common.confirming import confirm
from woodpecker.cli.common.holders import needed_in
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.stream_session import ASK_TIMEOUT_S, with_streaming
from woodpecker.errors import NotFound

SHOWN = 10
Prefix = Annotated[
    str | None,
    typer.Option(metavar="TEXT", help="Delete all channels whose names start with this."),
]


def delete_under(
    session: Session, prefix: str, *, yes: bool, missing_ok: bool, erase: bool
) -> None:
    """Show which channels have the prefix, ask, and delete them."""
    from woodpecker.streaming.client.deleting import check_prefix

    check_prefix(prefix)
    names = with_streaming(
        session, lambda client: client.list_channels(prefix), timeout_s=ASK_TIMEOUT_S
    )
    if names:
        which = f"{counted(len(names), 'channel')} ({first_few(names, SHOWN)})"
        needed = ""
        if confirming.can_ask() and not yes:
            needed = with_streaming(session, lambda client: needed_in(client, names))
        confirm(f"delete {which} with all messages and snapshots{needed}", yes=yes)
    elif not missing_ok:
        raise NotFound(f"no channel starts with {prefix!r}: see `woodpecker channel list`")
    elif erase:
        confirm(f"delete and erase all channels that start with {prefix}", yes=yes)
    deleted: list[str] = []
    if names or erase:
        deleted = with_streaming(
            session, lambda client: client.delete_channels(prefix=prefix, erase=erase)
        )
    facts = {"prefix": prefix, "deleted": deleted}
    session.report(facts, f"deleted {counted(len(deleted), 'channel')}")
