"""``woodpecker cluster secret``, which prints, renews or requires the cluster's secret.

The secret authenticates members to one another, and clients that cannot read the store.
``woodpecker cluster open`` withdraws the demand for it that a repair has made as a precaution.
"""

from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.cluster.audit import note
from woodpecker.cli.common.output import print_json
from woodpecker.cli.common.session import Session
from woodpecker.errors import NotFound

if TYPE_CHECKING:
    from woodpecker.log.client import Client


def add_to(cluster: typer.Typer) -> None:
    """Register the commands; ``cluster``: the group of that name."""
    cluster.command("secret")(secret)
    cluster.command("open")(open_service)


def secret(
    ctx: typer.Context,
    demand: Annotated[
        bool,
        typer.Option(
            "--demand",
            help="From now on, refuse clients that have neither the secret nor a user's key.",
        ),
    ] = False,
    renew: Annotated[
        bool,
        typer.Option("--renew", help="Replace the secret. The old one stays valid for 15 seconds."),
    ] = False,
) -> None:
    """Print the cluster's secret, for clients that cannot read the store.

    Save it to a file and name that file in WOODPECKER_SECRET_FILE. The secret grants every
    permission. Until you add a user or give --demand, a server that listens only on loopback or
    has --allow-anonymous accepts any client.
    """
    session: Session = ctx.obj
    found = session.with_client(lambda client: _work(client, demand=demand, renew=renew))
    if session.is_json:
        print_json({"secret": found, "demanded": demand})
        return
    print(found)
    if demand:
        typer.echo(
            "clients now need a user's key or this secret, and Kafka clients must log in as users",
            err=True,
        )


async def _work(client: Client, *, demand: bool, renew: bool) -> str:
    from woodpecker.app.dialing import access_of, access_to_change
    from woodpecker.streaming.core.access.users import with_demand

    access = await access_to_change(client) if renew or demand else access_of(client)
    if not (await access.load()).secrets:
        raise NotFound("no service has run on this store: start one with `woodpecker up`")
    if renew:
        await access.renew_secret()
        await note(client, "members know one another by a new secret")
    if demand:
        await access.change(with_demand)
        await note(client, "the cluster's secret is demanded")
    return (await access.load()).secrets[0]


def open_service(ctx: typer.Context) -> None:
    """Admit clients without a login again, after a repair that could not tell whether they were.

    It is refused if the service is known to have demanded logins.
    """
    session: Session = ctx.obj
    text = "the store no longer demands logins"

    async def work(client: Client) -> None:
        from woodpecker.app.streaming import access_of
        from woodpecker.streaming.metadata.stamps import stamps_of

        # Old metadata may look open, while the members go by the note and stay closed.
        await stamps_of(client.environment).require_current()
        access = access_of(client)
        if not (await access.load()).is_open:
            await access.reopen()
            await note(client, text)

    session.with_client(work)
    session.report({"done": text}, text)
