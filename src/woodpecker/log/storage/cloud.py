"""S3 and compatible stores, Google Cloud Storage, Azure Blob Storage, OSS and COS, through obstore.

Rules, each against a measured behaviour of the SDK or of a service:
- A conditional write that may have arrived is not sent again (``cloud_policy.py``); the caller reads back.
- A buffer the SDK gets must never change: it is sent without a copy, perhaps after a cancellation.
- A write to S3 carries a checksum, unless the bucket refuses those. A damaged one is sent again [C1041].
- A write succeeds only once a checksum, its ETag or a read has shown that it is intact [C1042].
- Only S3 and GCS themselves are trusted to sort listings by bytes. Compatible services, and Azure with
  hierarchical names, put directories first; those are listed whole and sorted here.
- The process must live a moment after the last request, or the interpreter may crash at exit.
"""

import asyncio
import atexit
import builtins
import logging
import os
import threading
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING

import obstore

from woodpecker.base.runtime.forks import use_threads_of
from woodpecker.base.runtime.prefetch import closing
from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_waves
from woodpecker.errors import (
    Closed,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    Unconfirmed,
    WoodpeckerError,
)
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.log.storage import cloud_config, cloud_digests, cloud_errors, cloud_forbidding
from woodpecker.log.storage.base import Buffer, Feature, ObjectInfo, WideStream
from woodpecker.log.storage.checksums import PROBE, Checksum, Checksums, WrongDigest
from woodpecker.log.storage.cloud_policy import TRIES, BucketRequest, RequestPolicy
from woodpecker.log.storage.cloud_session import CloudSession
from woodpecker.log.storage.cloud_stream import PART_BYTES, Upload, parts_at_once, read_head
from woodpecker.log.storage.creating import ensure_object
from woodpecker.log.storage.names import check_key
from woodpecker.log.storage.probing import probe_feature
from woodpecker.log.storage.url import StoreSettings

if TYPE_CHECKING:
    from obstore import Attributes, GetOptions, ObjectMeta, PutMode, PutResult

PAGE_OBJECTS = 1000
DELETES_AT_ONCE = 16
# The SDK does not always say which keys failed, so a bulk delete is repeated in smaller parts.
DELETE_PART_KEYS = (1000, 16, 1)
# For its time limit, deleting a key counts like sending this much.
DELETED_KEY_BYTES = 16 << 10
# A smaller object is read back with one request, which costs less than a probe of checksums.
CHECKED_BYTES = 4 << 20
DAMAGED_TRIES = 3
MD5_DIGITS = 32
DRAIN_MS = 20.0
EXIT_PAUSE_S = 0.02


_log = logging.getLogger("woodpecker.storage")


class CloudObjectStore:
    """A bucket or container, under one root prefix.

    Args:
        settings: from ``parse_store_url``.
        runtime: time and chance for retries.
        env: where credentials and endpoints not in ``settings`` come from.
    Raises:
        InvalidRequest: settings that cannot work; nothing is sent before the first call.
    Concurrency: many tasks of one event loop. A forked child needs one of its own.
    """

    def __init__(
        self, settings: StoreSettings, runtime: Runtime, env: Mapping[str, str] | None = None
    ) -> None:
        use_threads_of("obstore")
        self._settings = settings
        self._proven: set[Feature] = set()
        self._runtime = runtime
        self._env = os.environ if env is None else env
        self._policy = RequestPolicy(
            runtime, first_timeout_ms=settings.first_timeout_ms, timeout_ms=settings.timeout_ms
        )
        self._session = CloudSession(settings, runtime, self._env, retries=0)
        self._has_conditions = settings.scheme not in cloud_forbidding.SERVICES
        self._creates = (
            self._session
            if self._has_conditions
            else CloudSession(settings, runtime, self._env, retries=0, creates=True)
        )
        self._upload_sessions: dict[int, CloudSession] = {}  # by their time limit for a part
        self._crc_sessions: dict[Checksum, CloudSession] = {}
        self._sends_crc = settings.scheme == "s3"
        self._has_taken_crc = False
        self._can_prove = cloud_config.can_prove(settings, self._env)
        self._is_aws = cloud_config.is_aws(settings, self._env)
        self._checksums = Checksums(self, runtime, is_aws=self._is_aws)
        self.checksum_probes = 0  # sent so far; they count towards the cost
        self._long_lived: Attributes | None = (
            {"Storage-Class": settings.storage_class} if settings.storage_class else None
        )
        self._root = f"{settings.path}/" if settings.path else ""
        self._located = replace(settings, endpoint=cloud_config.endpoint_of(settings, self._env))
        self._sorted = cloud_config.sorts_listings(settings, self._env)
        self._under_way = 0
        self._idle = asyncio.Event()
        self._idle.set()
        self._closed = False
        _pause_at_exit()

    @property
    def url(self) -> str:
        return self._settings.url

    async def create(self, key: str, data: Buffer, *, long_lived: bool = False) -> str:
        body = frozen(data)
        result = await self._create(key, body, long_lived=long_lived)
        return await self._intact(key, body, result, self._long_lived if long_lived else None)

    async def _create(self, key: str, data: Buffer, *, long_lived: bool) -> PutResult:
        if self._has_conditions:
            put = partial(self._put, key=key, data=data, mode="create", long_lived=long_lived)
            return await self._with_checksum(key, put)
        # A header of this session forbids overwriting.
        return await self._put(self._creates, key, data, "overwrite", long_lived=long_lived)

    async def create_checked(self, key: str, data: Buffer, *, long_lived: bool = False) -> bool:
        """See the port. Only S3 is asked for a proof, and only for large objects."""
        if len(data) <= CHECKED_BYTES or not self._can_prove:
            await self._create(key, data, long_lived=long_lived)
            return False
        checked = partial(self._create_with, "right", check_key(key), data, long_lived=long_lived)
        plain = partial(self._put, self._session, key, data, "create", long_lived=long_lived)
        return await self._checksums.create(checked, plain)

    async def create_probe(self, key: str, checksum: Checksum) -> None:
        """Internal: send a probe of ``Checksums`` in the same way as the objects that rely on it."""
        self.checksum_probes += 1
        await self._create_with(checksum, key, PROBE)

    async def replace(self, key: str, data: Buffer, *, etag: str) -> str:
        if not self._has_conditions:
            self._check_open()
            raise InvalidRequest(cloud_forbidding.explain_no_swap(self._settings))
        mode, body = await self._update_mode(key, etag), frozen(data)
        put = partial(self._put, key=key, data=body, mode=mode, etag=etag)
        return await self._intact(key, body, await self._with_checksum(key, put), None)

    async def get(
        self, key: str, *, start: int = 0, length: int | None = None
    ) -> tuple[Buffer, ObjectInfo]:
        check_key(key)
        if length is not None and length < 0:
            raise InvalidRequest(f"length must not be negative, got {length}")
        if start < 0 and self._settings.scheme == "az":  # Azure has no suffix ranges
            info = await self._must_head(key)
            start = max(0, info.size + start)
        if length == 0:
            return b"", await self._must_head(key)
        request = BucketRequest("read", key)
        found = await self._retried(request, partial(self._get_range, request, start, length))
        if found is None:  # the range begins beyond the end
            return b"", await self._must_head(key)
        data, info = found
        return (data[:length] if start < 0 and length is not None else data), info

    async def head(self, key: str) -> ObjectInfo | None:
        check_key(key)
        try:
            meta = await self._head(key)
        except cloud_errors.BucketNotFound:
            raise
        except NotFound:
            return None
        return self._info(meta)

    async def list(
        self, prefix: str, *, start_after: str = ""
    ) -> AsyncIterator[Sequence[ObjectInfo]]:
        if self._sorted:
            last = start_after
            async for page in self._pages(prefix, start_after):
                wanted = _matching(page, prefix, start_after)
                if wanted and not _ascending(last, wanted):
                    raise InvalidRequest(
                        f"{self.url}: the listing of {prefix} is not sorted after {last}; "
                        f"{self._how_to_list}"
                    )
                if wanted:
                    last = wanted[-1].key
                    yield wanted
            return
        found: dict[str, ObjectInfo] = {}
        async for page in self._pages(prefix, ""):
            found.update((info.key, info) for info in _matching(page, prefix, start_after))
        keys = sorted(found)
        for first in range(0, len(keys), PAGE_OBJECTS):
            yield [found[key] for key in keys[first : first + PAGE_OBJECTS]]

    async def write_stream(self, key: str, parts: AsyncIterable[Buffer]) -> int:
        check_key(key)
        hints = parts if isinstance(parts, WideStream) else WideStream(parts, 0)
        attributes = self._long_lived if hints.long_lived else None
        async with self._tracked():
            source = aiter(parts)
            head = await read_head(source)
            size = sum(map(len, head))
            if size <= PART_BYTES:
                body = b"".join(head)
                put = partial(self._overwrite, key=key, body=body, attributes=attributes)
                result = await self._with_checksum(key, put)
                if not hints.is_read_back:
                    await self._intact(key, body, result, attributes, is_guarded=False)
                return size
            upload = self._upload(key, attributes, is_retried=hints.is_retried)
            if hints.is_read_back:
                return await upload.run(head, source, parts_at_once(parts))
            digests = cloud_digests.PartDigests(PART_BYTES)
            async with closing(digests.passing(head, source)) as hashed:
                size = await upload.run([], hashed, parts_at_once(parts))
            if cloud_digests.reported(upload.e_tag) != digests.e_tag:
                await self._compare_parts(key, size, digests.parts)
            return size

    async def delete(self, keys: Sequence[str]) -> None:
        self._check_open()
        left, backoff = [check_key(key) for key in keys], Backoff(self._runtime)
        try:
            for count in DELETE_PART_KEYS:
                parts = [left[first : first + count] for first in range(0, len(left), count)]
                failed = await in_waves(self._delete_part, parts, DELETES_AT_ONCE)
                left = [key for part in failed for key in part]
                if not left:
                    return
                await backoff.pause()
        except InvalidRequest as error:
            if cloud_errors.lacks_bulk_delete(error, self._settings):
                raise StoreRefused(f"{error}; {cloud_errors.NO_BULK_DELETE}") from error
            raise
        except Unavailable as error:
            raise Unconfirmed(f"a deletion may or may not take effect: {error}") from error

    async def probe(self, feature: Feature) -> str | None:
        """See the port; what has been proven once is not asked again by this object."""
        if feature in self._proven:
            return None
        if feature == "compare_and_swap" and not self._has_conditions:
            return cloud_forbidding.explain_no_swap(self._settings)
        fault = await probe_feature(self, feature, self._runtime)
        if fault is None:
            self._proven.add(feature)
        elif not self._has_conditions:
            return cloud_forbidding.explain_overwrite(self._settings)
        return fault

    def local_path(self, key: str) -> Path | None:
        return None

    async def clock_ms(self) -> int | None:
        key = f"probe/clock-{self._runtime.token()}"
        try:
            await ensure_object(self, self._runtime, key, b"")
            info = await self.head(key)
            await self.delete([key])
        except InvalidRequest:  # no right to write: no way to ask
            return None
        except OutcomeUnknown as error:  # Nobody else uses the key, so a late effect is harmless.
            raise Unavailable(str(error)) from error
        return info.modified_ms if info else None

    async def close(self) -> None:
        if self._closed:
            return
        await self._checksums.close()
        self._closed = True
        await self._idle.wait()
        await self._runtime.sleep_ms(DRAIN_MS)

    @property
    def _how_to_list(self) -> str:
        is_aws = self._settings.scheme == "s3" and not self._settings.sorted_listing
        return "set express=true for a directory bucket" if is_aws else "leave out sorted_listing"

    # ---------------------------------------------------------------------------- checks of writes

    async def _intact(
        self,
        key: str,
        body: bytes | memoryview,
        result: PutResult,
        attributes: Attributes | None,
        *,
        is_guarded: bool = True,
    ) -> str:
        """Return the etag of a write once it is known to be intact, and repair it if not [C1042].

        Args:
            is_guarded: others may write the key too, so only the damaged version is replaced.
        """
        for tries in range(DAMAGED_TRIES):
            etag = self._etag(result["e_tag"], result["version"])
            if await self._is_proven(key, body, result, has_crc=not tries and self._sends_crc):
                return etag
            try:
                there, info = await self.get(key)
                # Whoever has replaced the object since has read it, or did not need it.
                if info.etag != etag or bytes(there) == bytes(body):
                    return etag
                _log.warning("%s: %s was damaged on its way, and is sent again", self.url, key)
                is_swap = is_guarded and self._has_conditions
                mode = await self._update_mode(key, etag) if is_swap else "overwrite"
                attempt = self._put_attempt(self._session, key, body, mode, attributes)
                async with self._tracked():
                    result = await self._policy.write(key, len(body), attempt)
            except NotFound:
                return etag
            except WoodpeckerError as error:
                raise OutcomeUnknown(f"{key} was written, but may be damaged: {error}") from error
            except cloud_errors.SDK_ERRORS as error:
                cause = self._map_write(error, key, self._session, etag=etag)
                raise OutcomeUnknown(f"{key} was damaged on its way: {cause}") from error
        raise self._damaged(key)

    async def _is_proven(
        self, key: str, body: bytes | memoryview, result: PutResult, *, has_crc: bool
    ) -> bool:
        """Whether the bucket has compared a checksum, or has reported the right one."""
        if not body or key.startswith("probe/") or (has_crc and self._is_aws):
            return True
        # Only for large writes is a probe of the bucket cheaper than their MD5.
        is_large = len(body) > cloud_digests.INLINE_BYTES
        if is_large and has_crc and self._can_prove and await self._checksums.is_trusted():
            return True
        e_tag = cloud_digests.reported(result["e_tag"])
        return len(e_tag) == MD5_DIGITS and e_tag == (await cloud_digests.digest_of(body)).hex()

    async def _compare_parts(self, key: str, size: int, digests: Sequence[bytes]) -> None:
        """Read a multipart upload back. Raises: OutcomeUnknown."""
        for number, digest in enumerate(digests):
            try:
                there, info = await self.get(key, start=number * PART_BYTES, length=PART_BYTES)
            except WoodpeckerError as error:
                raise OutcomeUnknown(f"{key} was written, but may be damaged: {error}") from error
            if info.size != size or await cloud_digests.digest_of(there) != digest:
                raise self._damaged(key)

    def _damaged(self, key: str) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"{self.url}: {key} has other bytes than were sent; check the proxies on the way"
        )

    # --------------------------------------------------------------------------------- one request

    async def _put(
        self,
        session: CloudSession,
        key: str,
        data: Buffer,
        mode: PutMode,
        *,
        etag: str = "",
        long_lived: bool = False,
    ) -> PutResult:
        body, attributes = frozen(data), self._long_lived if long_lived else None
        attempt = self._put_attempt(session, check_key(key), body, mode, attributes)
        async with self._tracked():
            try:
                return await self._policy.write(key, len(body), attempt)
            except cloud_errors.SDK_ERRORS as error:
                raise self._map_write(error, key, session, etag=etag) from error

    async def _with_checksum[T](self, key: str, put: Callable[[CloudSession], Awaitable[T]]) -> T:
        """Write with a checksum, or without one if the bucket takes none [C1041]."""
        # Probes go without, so they reveal Object Lock before a multipart upload is refused for it.
        if not self._sends_crc or key.startswith("probe/"):
            return await self._undamaged(key, partial(put, self._session))
        try:
            result = await self._undamaged(key, lambda: put(self._crc_session("right")))
        except (InvalidRequest, WrongDigest) as error:
            is_about_crc = cloud_errors.names_checksum(error.__cause__ or error)
            if self._has_taken_crc and (isinstance(error, WrongDigest) or not is_about_crc):
                raise
            result = await self._undamaged(key, partial(put, self._session))
            if self._sends_crc:
                self._sends_crc = False
                _log.warning("%s refuses checksums, so writes go without one: %s", self.url, error)
        else:
            self._has_taken_crc = self._session.is_let_in = True
        return result

    async def _undamaged[T](self, key: str, put: Callable[[], Awaitable[T]]) -> T:
        """Repeat a write that the bucket refuses for its digest, and has therefore not stored."""
        for _ in range(DAMAGED_TRIES - 1):
            try:
                return await put()
            except WrongDigest:
                _log.warning("%s: %s was damaged on its way, and is sent again", self.url, key)
        return await put()

    def _crc_session(self, checksum: Checksum) -> CloudSession:
        if checksum not in self._crc_sessions:
            self._crc_sessions[checksum] = CloudSession(
                self._settings, self._runtime, self._env, retries=0, crc=checksum
            )
        session = self._crc_sessions[checksum]
        # The session of wrong checksums never succeeds, although its credentials work.
        session.is_let_in |= self._session.is_let_in
        return session

    async def _create_with(
        self, checksum: Checksum, key: str, data: Buffer, *, long_lived: bool = False
    ) -> None:
        await self._put(self._crc_session(checksum), key, data, "create", long_lived=long_lived)

    async def _overwrite(
        self, session: CloudSession, key: str, body: bytes, attributes: Attributes | None
    ) -> PutResult:
        """Write without a condition. The key determines the content, so any try may be repeated."""
        map_error = partial(self._map_write, key=key, session=session)

        def may_repeat(error: Exception) -> bool:
            is_passing = isinstance(map_error(error), Unavailable | OutcomeUnknown)
            return is_passing and not cloud_errors.has_wrong_digest(error)

        try:
            return await self._policy.send(
                BucketRequest("write", key, len(body)),
                self._put_attempt(session, key, body, "overwrite", attributes),
                may_repeat,
            )
        except cloud_errors.SDK_ERRORS as error:
            raise map_error(error) from error

    def _upload(self, key: str, attributes: Attributes | None, *, is_retried: bool) -> Upload:
        limit_ms = self._policy.part_limit_ms(key, PART_BYTES) if is_retried else 0
        # A refused upload cannot be repeated here, so it profits from what other writes have found.
        sessions = (self._session, self._creates, *self._upload_sessions.values())
        has_checksums = any(other.has_checksums for other in sessions)
        known = self._upload_sessions.get(limit_ms)
        if known is None or known.has_checksums != has_checksums:
            settings = replace(
                self._settings, read_timeout_ms=limit_ms or self._settings.timeout_ms
            )
            self._upload_sessions[limit_ms] = CloudSession(
                settings, self._runtime, self._env, retries=TRIES, has_checksums=has_checksums
            )
        begin_ms = self._runtime.monotonic_ms()

        def map_error(error: BaseException) -> WoodpeckerError:
            mapped = self._map_write(error, key, self._session)
            if not 0 < limit_ms <= self._runtime.monotonic_ms() - begin_ms:
                return mapped
            # Any error may come from the short limit. For example, a repeated completion no longer
            # finds its upload. The caller's next try has the full timeout and reports the real error.
            self._policy.note_slow_upload()
            return OutcomeUnknown(str(mapped))

        session = self._upload_sessions[limit_ms]
        return Upload(self._runtime, session, self._path(key), attributes, map_error)

    def _put_attempt(
        self,
        session: CloudSession,
        key: str,
        body: bytes | memoryview,
        mode: PutMode,
        attributes: Attributes | None,
    ) -> Callable[[], Awaitable[PutResult]]:
        def put(store: cloud_config.SdkStore) -> Awaitable[PutResult]:
            return obstore.put_async(
                store, self._path(key), body, mode=mode, attributes=attributes, use_multipart=False
            )

        return partial(session.send, put)

    async def _update_mode(self, key: str, etag: str) -> PutMode:
        if self._settings.scheme != "gs":
            return {"e_tag": f'"{etag}"' if self._settings.quoted_etags else etag}
        if etag.startswith("generation:"):
            return {"version": etag.removeprefix("generation:")}
        # GCS lists etags but compares generations: find the generation that has this etag
        meta = await self._head(check_key(key))
        matches = (meta["e_tag"] or "").strip('"') == etag
        return {"version": str(meta["version"]) if matches else "1"}

    async def _head(self, key: str) -> ObjectMeta:
        path = self._path(key)
        request = BucketRequest("read", key)
        return await self._retried(request, lambda store: obstore.head_async(store, path))

    async def _get_range(
        self, request: BucketRequest, start: int, length: int | None, store: cloud_config.SdkStore
    ) -> tuple[Buffer, ObjectInfo] | None:
        options: GetOptions = {}
        if start < 0:
            options["range"] = {"suffix": -start}
        elif length is not None:
            options["range"] = (start, start + length)
        elif start > 0:
            options["range"] = {"offset": start}
        try:
            result = await obstore.get_async(store, self._path(request.key), options=options)
            first, end = result.range
            self._policy.expect_body(request, end - first)
            return memoryview(await result.bytes_async()), self._info(result.meta)
        except cloud_errors.SDK_ERRORS as error:
            if cloud_errors.begins_beyond_end(error):
                return None
            raise

    async def _must_head(self, key: str) -> ObjectInfo:
        info = await self.head(key)
        if info is None:
            raise NotFound(f"{self.url}: no object {key}")
        return info

    async def _pages(self, prefix: str, offset: str) -> AsyncIterator[builtins.list[ObjectInfo]]:
        """Pages as the service sends them; a listing that breaks goes on or, unsorted, starts again."""
        folder = (self._root + prefix).rpartition("/")[0]  # the SDK takes whole path parts
        stream: AsyncIterator[Sequence[ObjectMeta]] | None = None
        request = BucketRequest("list", prefix)
        pages = most_pages = 0

        async def next_page(store: cloud_config.SdkStore) -> Sequence[ObjectMeta] | None:
            nonlocal stream, pages
            stream = stream or self._list_stream(store, folder, offset)
            try:
                return await anext(stream, None)
            except BaseException:
                stream = None  # a broken one does not go on
                pages = pages if self._sorted else 0
                raise

        while (metas := await self._retried(request, next_page)) is not None:
            pages += 1
            # Only a new page earns new tries, or a listing that starts again might never end.
            if pages > most_pages:
                most_pages, request.failures = pages, 0
            page = [self._info(meta) for meta in metas]
            if page:
                offset = page[-1].key if self._sorted else ""
                yield page

    def _list_stream(
        self, store: cloud_config.SdkStore, folder: str, offset: str
    ) -> AsyncIterator[Sequence[ObjectMeta]]:
        start = self._root + offset if offset else None
        stream = obstore.list(store, folder or None, offset=start, chunk_size=PAGE_OBJECTS)
        return aiter(stream)

    async def _delete_part(self, keys: Sequence[str]) -> Sequence[str]:
        """Delete keys together. Return those that should be tried again in smaller parts."""
        paths = [self._path(key) for key in keys]

        def needs_split(error: BaseException) -> bool:
            is_partial = (
                isinstance(error, TimeoutError) or cloud_errors.take_apart(error).is_of_one_key
            )
            return is_partial and len(keys) > 1

        request = BucketRequest("delete", keys[0], len(keys) * DELETED_KEY_BYTES)
        try:
            await self._retried(
                request, lambda store: obstore.delete_async(store, paths), unless=needs_split
            )
        except cloud_errors.BucketNotFound:
            raise
        except NotFound:
            # GCS and Azure stop at the first key that is absent.
            return keys if len(keys) > 1 else ()
        except Unavailable as error:
            cause = error.__cause__ or error
            if not needs_split(cause):
                raise
            deleted = cloud_errors.deleted_paths(cause)
            return [key for key in keys if self._path(key) not in deleted]
        return ()

    # ------------------------------------------------------------------------------------ plumbing

    async def _retried[T](
        self,
        request: BucketRequest,
        call: Callable[[cloud_config.SdkStore], Awaitable[T]],
        *,
        unless: Callable[[BaseException], bool] = lambda _: False,
    ) -> T:
        """Read, list or delete, and repeat that after a passing error."""

        def may_repeat(error: Exception) -> bool:
            return isinstance(self._map_read(error, request), Unavailable) and not unless(error)

        async with self._tracked():
            try:
                return await self._policy.send(
                    request, partial(self._session.send, call), may_repeat
                )
            except cloud_errors.SDK_ERRORS as error:
                raise self._map_read(error, request) from error

    def _map_read(self, error: BaseException, request: BucketRequest) -> WoodpeckerError:
        what = f"listing of /{request.key}" if request.operation == "list" else request.key
        return cloud_errors.map_read(error, what, self._located, self._session.login)

    def _map_write(
        self, error: BaseException, key: str, session: CloudSession, *, etag: str = ""
    ) -> WoodpeckerError:
        return cloud_errors.map_write(error, key, self._located, session.login, etag=etag)

    @asynccontextmanager
    async def _tracked(self) -> AsyncIterator[None]:
        self._check_open()
        self._under_way += 1
        self._idle.clear()
        try:
            yield
        finally:
            self._under_way -= 1
            if self._under_way == 0:
                self._idle.set()

    def _check_open(self) -> None:
        if self._closed:
            raise Closed(f"{self.url} is closed; open a new store")

    def _path(self, key: str) -> str:
        return self._root + key

    def _info(self, meta: ObjectMeta) -> ObjectInfo:
        return ObjectInfo(
            key=meta["path"].removeprefix(self._root),
            size=meta["size"],
            etag=self._etag(meta["e_tag"], meta["version"]),
            modified_ms=int(meta["last_modified"].timestamp() * 1000),
        )

    def _etag(self, e_tag: str | None, version: str | None) -> str:
        if self._settings.scheme == "gs" and version:
            return f"generation:{version}"
        if not e_tag:
            raise Unavailable(f"{self.url}: the store sent no ETag; conditional writes need one")
        return e_tag.strip('"')  # listings of some services leave the quotes out


def _matching(
    page: Sequence[ObjectInfo], prefix: str, start_after: str
) -> builtins.list[ObjectInfo]:
    return [info for info in page if info.key.startswith(prefix) and info.key > start_after]


def _ascending(last: str, page: Sequence[ObjectInfo]) -> bool:
    keys = [last, *(info.key for info in page)]
    return all(first < two for first, two in pairwise(keys))


def frozen(data: Buffer) -> bytes | memoryview:
    """``data`` itself if it does not change any more, which a read-only view promises; else a copy."""
    if isinstance(data, bytes):
        return data
    if isinstance(data, memoryview) and data.readonly:
        return data.cast("B")
    return bytes(data)


_exit_guard = threading.Lock()
_exit_pauses: list[Callable[[], object]] = []


def _pause_at_exit() -> None:
    # the SDK's threads call into the interpreter once more after a request has ended; without the
    # pause an exit right behind one ends in SIGABRT (PyO3/pyo3-async-runtimes#40)
    with _exit_guard:
        if not _exit_pauses:
            _exit_pauses.append(atexit.register(lambda: threading.Event().wait(EXIT_PAUSE_S)))
