"""Makes sure that a repair works on the metadata that the operator means [C583]."""

from woodpecker.app.store.marker import restore_marker, store_at
from woodpecker.app.store.pairing import PairingNotes
from woodpecker.errors import InvalidRequest
from woodpecker.log.environment import Environment
from woodpecker.log.metadata.base import Clustered
from woodpecker.log.rules.pairing import is_familiar
from woodpecker.tools.repair.traces import sign_of_other_metadata

ADVICE = (
    "Nothing was changed. Give the --metadata that the store's members use. To replace that metadata "
    "for good, stop all that use it, and add --new-metadata"
)


def _notes(env: Environment) -> PairingNotes:
    return PairingNotes(env.adapters.objects(""), env.catalog.store, env.runtime)


async def is_current(env: Environment) -> bool:
    """Whether other clients, and so journals, can use this metadata."""
    return await _notes(env).is_current()


async def check_endpoints(env: Environment) -> list[str]:
    """Name the endpoints that are skipped. Unlike a client's start, this waits for slow ones [C584]."""
    store = env.catalog.store
    return list(await store.strangers()) if isinstance(store, Clustered) else []


async def refuse_unfamiliar(env: Environment) -> None:
    """Raise InvalidRequest for empty or replaced metadata of another kind or prefix."""
    notes = _notes(env)
    if await notes.is_current():
        return
    noted = await notes.noted()
    if not noted and (sign := await sign_of_other_metadata(env)):
        raise InvalidRequest(
            f"the metadata of {env.url} does not seem to be at {env.catalog.store.url}, because "
            f"{sign}. {ADVICE}"
        )
    if not is_familiar(notes.own, noted):
        raise InvalidRequest(
            f"the metadata of {env.url} is {await notes.describe()}, and not at "
            f"{env.catalog.store.url}. {ADVICE}"
        )


async def refuse_second(env: Environment) -> None:
    """Raise InvalidRequest if another etcd still serves this very store, as in a rehearsal."""
    notes, store = _notes(env), env.catalog.store
    if not isinstance(store, Clustered):
        return
    store_id = await store_at(env.adapters.objects("")) or ""
    for other in await notes.noted():
        if other.objects == notes.own.objects and await store.has_twin(other.metadata, store_id):
            raise InvalidRequest(
                f"{other.metadata} still holds the metadata of {env.url}, or answers but demands a "
                f"login, so repairing {store.url} could stop those that use it. {ADVICE}"
            )


async def adopt(env: Environment) -> None:
    """Open this metadata to other clients, and close all other metadata to them."""
    await _notes(env).adopt()
    await restore_marker(env.adapters.objects(""), env.catalog.store)
