"""Finds out whether a bucket compares uploads with their checksums, which some only pretend.

[L65] Uploads carry a checksum only after the bucket has accepted a small object with a right one,
and has refused another with a wrong one for its digest.
[L66] An upload counts as checked only if the bucket also refuses a wrong checksum that was sent after
the upload had ended. Uploads that end at about the same time share that request.
Checksums never make a write fail. After any trouble with them, objects are written without one
for a while, and their writers read them back.
AWS itself is never probed. It documents the check, and bills the PUTs that it refuses.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Literal, Protocol

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import (
    AlreadyExists,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)

Checksum = Literal["right", "wrong"]

PROBE = b"Does this store compare checksums?"
SPACING_MS = 200.0  # between two probes, which bounds their cost at any load
# How long uploads go without a checksum after an error that may pass, and after a clear answer.
SHORT_PAUSE_MS, LONG_PAUSE_MS = 60_000.0, 3_600_000.0
MOST_FAILURES = 2  # of uploads with a checksum, in a row. Callers try more often than that.
CLEANUP_MS = 2_000.0

_log = logging.getLogger("woodpecker.storage")


class WrongDigest(Unavailable):
    """The bucket has stored nothing, because the bytes that arrived do not have their checksum."""


class ProbedBucket(Protocol):
    """The requests of a probe."""

    @property
    def url(self) -> str:
        """The bucket's URL without secrets."""

    async def create_probe(self, key: str, checksum: Checksum) -> None:
        """Create an object of ``PROBE``. Raises: WrongDigest, and the errors of ``create``."""

    async def delete(self, keys: Sequence[str]) -> None:
        """Delete objects, as in the port."""


class Checksums:
    """What one process knows about the checksums of one bucket. Use it on one event loop."""

    def __init__(self, bucket: ProbedBucket, runtime: Runtime, *, is_aws: bool = False) -> None:
        self._bucket = bucket
        self._is_aws = is_aws
        self._runtime = runtime
        self._probing = asyncio.Lock()
        self._is_trusted = False
        self._paused_until_ms = self._probed_ms = -math.inf
        self._pauses = self._failures = 0
        self._probes = self._refused = 0  # the last wrong checksum that was sent, and refused
        # The probes that may be stored, each with the time until which it may still arrive.
        self._litter: dict[str, float] = {}
        self._reason = ""

    async def create(
        self, checked: Callable[[], Awaitable[object]], plain: Callable[[], Awaitable[object]]
    ) -> bool:
        """Create an object with one of two calls, and return whether the bucket has checked it.

        Args:
            checked: sends it with its checksum, and may raise WrongDigest.
            plain: sends it without one.
        """
        while await self.is_trusted():
            pauses = self._pauses
            try:
                await checked()
            except WrongDigest as error:
                _log.warning("an upload was damaged on its way, and is sent again: %s", error)
                self._note_failure(error)
            except (OutcomeUnknown, Unavailable) as error:
                self._note_failure(error)
                raise
            except AlreadyExists:
                raise
            except (InvalidRequest, NotFound) as error:
                self._pause(f"it refused an upload with a checksum ({error})", LONG_PAUSE_MS)
            else:
                self._failures = 0
                return self._is_aws or (await self._still_refuses() and self._pauses == pauses)
        await plain()
        return False

    async def close(self) -> None:
        """Wait for a probe that is under way, and send no more of them."""
        async with self._probing:
            self._is_trusted, self._paused_until_ms = False, math.inf
            await self._clean_up()

    async def _clean_up(self) -> None:
        """Delete the probes that may be stored, unless that takes long. It never fails."""
        keys, now_ms = list(self._litter), self._runtime.monotonic_ms()
        if not keys:
            return
        with suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(CLEANUP_MS / 1000):
                await self._bucket.delete(keys)
            for key in keys:
                if self._litter[key] <= now_ms:
                    del self._litter[key]

    async def is_trusted(self) -> bool:
        """Return whether the bucket compares checksums, and probe it if that is unknown [L65]."""
        if self._is_trusted or self._is_paused:
            return self._is_trusted
        async with self._probing:
            if not (self._is_trusted or self._is_paused):
                await self._examine()
        return self._is_trusted

    @property
    def _is_paused(self) -> bool:
        return self._runtime.monotonic_ms() < self._paused_until_ms

    async def _examine(self) -> None:
        await self._clean_up()
        if self._litter:
            self._pause("the objects of an earlier probe could not be deleted", SHORT_PAUSE_MS)
            return
        pauses = self._pauses
        is_fit = self._is_aws or (await self._accepts_right() and await self._refuses_wrong())
        await self._clean_up()
        if is_fit and self._pauses == pauses:
            self._is_trusted, self._failures, self._reason = True, 0, ""
            _log.info("%s checks uploads, so large ones are not read back", self._bucket.url)

    async def _still_refuses(self) -> bool:
        before = self._probes
        async with self._probing:
            if self._is_trusted and self._refused <= before:
                wait_ms = self._probed_ms + SPACING_MS - self._runtime.monotonic_ms()
                await self._runtime.sleep_ms(max(0.0, wait_ms))
                is_refused = await self._refuses_wrong()
                # The probe of a writer that was cancelled may have left something too.
                if not is_refused or min(self._litter.values(), default=math.inf) < self._probed_ms:
                    await self._clean_up()
            return self._refused > before

    async def _accepts_right(self) -> bool:
        error = await self._probe("right")
        if error is not None:
            self._pause(f"it did not accept a right checksum ({error})", _pause_after(error))
        return error is None

    async def _refuses_wrong(self) -> bool:
        self._probes += 1
        self._probed_ms = self._runtime.monotonic_ms()
        error = await self._probe("wrong")
        if isinstance(error, WrongDigest):
            self._refused = self._probes
            return True
        if error is None:
            self._pause("it accepted a wrong checksum", LONG_PAUSE_MS)
        else:
            self._pause(f"it did not say that a checksum was wrong ({error})", _pause_after(error))
        return False

    async def _probe(self, checksum: Checksum) -> WoodpeckerError | None:
        key = f"probe/checksum-{self._runtime.token()}"
        self._litter[key] = self._runtime.monotonic_ms() + SHORT_PAUSE_MS
        try:
            await self._bucket.create_probe(key, checksum)
        except OutcomeUnknown as error:
            return error
        except WoodpeckerError as error:
            del self._litter[key]
            return error
        self._litter[key] = -math.inf
        return None

    def _note_failure(self, error: WoodpeckerError) -> None:
        self._failures += 1
        if self._failures >= MOST_FAILURES:
            self._pause(f"uploads with a checksum keep failing ({error})", SHORT_PAUSE_MS)

    def _pause(self, reason: str, pause_ms: float) -> None:
        self._is_trusted = False
        self._pauses += 1
        self._paused_until_ms = max(self._paused_until_ms, self._runtime.monotonic_ms() + pause_ms)
        if not self._reason:
            _log.info("uploads to %s are read back, because %s", self._bucket.url, reason)
        self._reason = reason


def _pause_after(error: WoodpeckerError) -> float:
    return SHORT_PAUSE_MS if isinstance(error, OutcomeUnknown | Unavailable) else LONG_PAUSE_MS
