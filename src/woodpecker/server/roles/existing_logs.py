"""Finds the options of a coordinator that cannot apply, because the store already has its logs."""

from woodpecker.errors import NotFound
from woodpecker.log.client import Client
from woodpecker.log.rules.ids import Kind
from woodpecker.streaming.codec.records import COUNTERS, PCHANNELS
from woodpecker.streaming.core.channels.modes import is_restored
from woodpecker.streaming.member import FIRST_LOG
from woodpecker.streaming.metadata.store import StreamRecords


async def unapplied_options(store: Client, pchannels: int | None, mode: str | None) -> list[str]:
    """Return a warning for each given option that differs from the store. Raises: Unavailable."""
    found = [
        "" if pchannels is None else await _of_pchannels(store, pchannels),
        "" if mode is None else await _of_mode(store, Kind(mode)),
    ]
    return [text for text in found if text]


async def _of_pchannels(store: Client, wanted: int) -> str:
    records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
    counters = (await records.load(COUNTERS)).record
    if counters is None or not counters.pchannels:
        return ""
    # The counter also includes the logs that another coordinator is still creating.
    found = [pchannel.record for pchannel in (await records.all(PCHANNELS)).values()]
    dedicated = sum(
        pchannel.is_own and not (pchannel.mode or is_restored(pchannel.name)) for pchannel in found
    )
    shared = counters.pchannels - dedicated
    if shared == wanted:
        return ""
    advice = (
        f"run `woodpecker assignment add {wanted - shared}` to get {wanted}"
        if shared < wanted
        else f"none can be removed, so give --pchannels {shared} or leave it out"
    )
    return (
        f"--pchannels {wanted} sets the number of shared logs only in a new store, and this store "
        f"has {shared}: {advice}"
    )


async def _of_mode(store: Client, wanted: Kind) -> str:
    try:
        stored = (await store.environment.catalog.read(FIRST_LOG)).options.mode
    except NotFound:
        return ""
    if stored is wanted:
        return ""
    # `cluster mode object` chooses the store's own mode, which is file on a local disk.
    env = store.environment
    usual = env.adapters.next_kind(Kind.FILE, "") if env.url.startswith("file:") else Kind.OBJECT
    if wanted in (Kind.QUORUM, usual):
        command = f"`woodpecker cluster mode {'object' if wanted is usual else 'quorum'}`"
    else:
        command = f"`woodpecker log alter {FIRST_LOG} --mode {wanted}`, and likewise for the others"
    return (
        f"--mode {wanted} applies only to new logs, and those of this store are in mode {stored}: "
        f"to change them, run {command}"
    )
