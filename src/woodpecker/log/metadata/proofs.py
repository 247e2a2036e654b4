"""Proofs that two processes see the same store (``log/rules/proofs.py``), carried out over the metadata store.

``ProofDesk`` belongs to a process that others find through its records, ``is_same_store`` to whoever found it.
"""

import asyncio

from woodpecker.base.runtime.retry import delay_ms
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Conflict, OutcomeUnknown, Unavailable
from woodpecker.log.formats import keys, records
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.rules.proofs import NO_TOKENS, Proof, Tokens

TRIES = 6


class ProofDesk:
    """Gives proofs in the name of one process. One event loop, any number of tasks.

    Args:
        store: where the process is on record.
        process: its name there; of its kind, too, for a node may be called as a log server is.
    """

    def __init__(self, store: MetadataStore, runtime: Runtime, process: str) -> None:
        self._store = store
        self._runtime = runtime
        self._process = process
        self._writing = asyncio.Lock()
        self._asked = 0
        self._answered = 0  # who asked up to here is served by the last proof
        self._last: Proof | None = None

    async def give(self) -> Proof:
        """A token that was written after this call; those who ask at the same time share one.

        Raises: Unavailable: the metadata store is away.
        """
        self._asked += 1
        mine = self._asked
        async with self._writing:
            if self._last is None or self._answered < mine:
                asked = self._asked
                self._last = await self._write()
                self._answered = asked
            return self._last

    async def _write(self) -> Proof:
        proof = Proof(process=self._process, token=self._runtime.token())
        key = keys.proof(self._process)
        for attempt in range(1, TRIES + 1):
            try:
                found = await self._store.get(key)
                before = NO_TOKENS if found is None else _decode(self._store, found.value)
                if before.show(proof):
                    return proof  # the last try came through
                value = records.encode_tokens(before.with_new(proof.token))
                await self._store.put(key, value, expect=None if found is None else found.version)
            except Conflict, OutcomeUnknown, Unavailable:  # one write a second and name, perhaps
                if attempt < TRIES:
                    await self._runtime.sleep_ms(delay_ms(attempt, self._runtime.random()))
            else:
                return proof
        raise Unavailable(
            f"{self._process} cannot read its store now: {self._store.url} does not answer"
        )


async def is_same_store(store: MetadataStore, proof: Proof) -> bool:
    """Whether the process that gave ``proof`` has ``store`` as its own. Raises: Unavailable, Corrupt."""
    found = await store.get(keys.proof(proof.process))
    return found is not None and _decode(store, found.value).show(proof)


async def is_written(store: MetadataStore, key: str, runtime: Runtime, timeout_ms: float) -> bool:
    """Whether somebody writes the record at ``key`` within the time. Raises: Unavailable."""
    first = await store.get(key)
    until_ms = runtime.monotonic_ms() + timeout_ms
    while first is not None and (left_ms := until_ms - runtime.monotonic_ms()) > 0:
        await store.wait_change(key, first.version, int(left_ms) + 1)
        now = await store.get(key)
        if now is None or now.version != first.version:
            return now is not None
    return False


def _decode(store: MetadataStore, value: bytes) -> Tokens:
    return records.decode_tokens(value, where=f"{store.url}#{keys.PROOFS}")
