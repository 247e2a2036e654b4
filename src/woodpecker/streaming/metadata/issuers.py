"""Stores the last public keys of each OAuth issuer."""

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.codec.records import issuer_keys
from woodpecker.streaming.core.access.tokens import KeptKeys, keys_to_keep
from woodpecker.streaming.metadata.store import StreamRecords


class IssuerRecords:
    """Keeps one record for each issuer and source of keys. Methods raise WoodpeckerError."""

    def __init__(self, records: StreamRecords, runtime: Runtime) -> None:
        self._records = records
        self._runtime = runtime

    async def load(self, issuer: str, jwks_url: str) -> KeptKeys | None:
        """Return the keys that any process has fetched last."""
        return (await self._records.load(issuer_keys(issuer, jwks_url))).record

    async def save(self, ours: KeptKeys, jwks_url: str) -> None:
        """Store these keys, unless newer ones are there."""
        key = issuer_keys(ours.issuer, jwks_url)
        await self._records.change(
            key, lambda kept: keys_to_keep(kept, ours, self._runtime.now_us())
        )
