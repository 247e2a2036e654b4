"""Serves the console on the process's HTTP server: static pages and the routes under /api/v1."""

import asyncio
import concurrent.futures
import logging
import re
from collections.abc import Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager
from functools import cache, partial
from pathlib import Path
from typing import Any, Self
from urllib.parse import parse_qsl, unquote

import msgspec

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Kind
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import (
    AlreadyExists,
    Conflict,
    InvalidRequest,
    NotFound,
    OutOfRange,
    Overloaded,
    Unavailable,
    Unconfirmed,
    WoodpeckerError,
)
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.server.console import origin_check
from woodpecker.server.console.answers import Change, Error, Problem, Tail
from woodpecker.server.console.backend import Backend, View
from woodpecker.server.console.login import (
    SHOWN_TOKEN,
    VISITOR,
    AccessDenied,
    Visitor,
    visiting_user,
)
from woodpecker.server.console.messages import LiveTail
from woodpecker.server.console.overview import record_history
from woodpecker.server.console.routes import BODY, ROOT, ROUTES, STREAM_TYPE, Route, document
from woodpecker.server.http import Page, Request, Stream
from woodpecker.streaming.core.access.grants import possible_topic
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.requests import Locate

ANSWER_S = 30.0
REQUEST_US = 1_000  # including the time of its thread, during which the event loop cannot run
EVENT_MS = 250.0  # between two events of the live tail
SILENT_EVENTS = 20  # then a comment finds out whether the reader is still there

STATIC = Path(__file__).with_name("static")
TYPES = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".svg": "image/svg+xml",
}
HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
# nginx would otherwise hold events back until its buffer is full.
STREAM_HEADERS = {**HEADERS, "X-Accel-Buffering": "no"}
STATUS: tuple[tuple[type[WoodpeckerError], int], ...] = (
    (StoreRefused, 503),
    (InvalidRequest, 400),
    (NotFound, 404),
    (AlreadyExists, 409),
    (Conflict, 409),
    (OutOfRange, 410),
    (Overloaded, 429),
    (Unavailable, 503),
)

_log = logging.getLogger("woodpecker.http")


class Console:
    """The ``Site`` that answers the console's HTTP requests.

    Requests arrive on threads. Their work runs on the process's event loop, and the thread then
    encodes the result as JSON. Create and close the console on that loop.

    Args:
        closed: the reason why all requests are refused, or "" if the console is enabled.
    """

    def __init__(self, view: View, runtime: Runtime, *, closed: str = "") -> None:
        self._loop = asyncio.get_running_loop()
        self._backend = Backend(view, runtime)
        self._closed = closed
        self._scope = Scope(runtime)
        self._streaming: set[Visit] = set()
        if view.has_service and not closed:
            self._scope.loop(partial(record_history, self._backend), "record history")

    def let_in(self, visitor: Visitor) -> str:
        """Issue a token for a visitor who was authenticated in another way."""
        return self._backend.reception.logins.begin(visitor)

    async def close(self) -> None:
        """Stop recording the history, close the live tails, and disconnect from the service."""
        await self._scope.close()
        while self._streaming:
            await self._leave(next(iter(self._streaming)))
        await self._backend.close()

    def answer(self, request: Request) -> Page | Stream:
        """See ``Site``."""
        try:
            hosts = self._backend.view.hosts
            why_not = self._closed or origin_check.why_not(
                request.method, request.headers, hosts, is_tls=request.is_tls
            )
            if why_not:
                return _problem(403, "denied", why_not)
            if request.path == ROOT or request.path.startswith(f"{ROOT}/"):
                return self._api(request)
            return _static(request.path)
        except AccessDenied as error:
            return _problem(error.status, error.code, str(error))
        except WoodpeckerError as error:
            status = next((status for kind, status in STATUS if isinstance(error, kind)), 500)
            return _problem(status, error.code, str(error))
        except Exception:  # noqa: BLE001  whatever it is, the next request is served
            _log.exception("%s %s failed", request.method, request.path)
            return _problem(500, "bug", "internal error: see the member's log")

    # --- the API ---

    def _api(self, request: Request) -> Page | Stream:
        path = request.path.removeprefix(ROOT)
        if path == "/openapi.json":
            return _json(document())
        for route in ROUTES:
            names = route.match(path)
            if names is not None and route.method == request.method.replace("HEAD", "GET"):
                wanted = _asked(route, names, request)
                if route.is_stream and request.method == "HEAD":
                    return _json(None)
                visit = Visit(
                    self._backend, route, wanted, request.headers.get("authorization", "")
                )
                if route.is_stream:
                    return self._stream(visit, self._run(self._enter(visit)))
                return _json(self._run(visit.work(), changes=visit.changes))
        raise NotFound(f"{request.method} {request.path} is not a route: see {ROOT}/openapi.json")

    def _run[T](self, work: Coroutine[Any, Any, T], *, changes: bool = False) -> T:
        """Run ``work`` on the event loop. Raises: its error, or Unavailable if it takes too long."""
        try:
            future = asyncio.run_coroutine_threadsafe(work, self._loop)
        except RuntimeError as error:  # the loop is closed
            work.close()
            raise Unavailable("this member is shutting down") from error
        try:
            return future.result(ANSWER_S)
        except (concurrent.futures.TimeoutError, concurrent.futures.CancelledError) as error:
            future.cancel()
            late = f"no response within {ANSWER_S:.0f} s"
            if changes:
                advice = "so the outcome is unknown: check it before you try again"
                raise Unconfirmed(f"{late}, {advice}") from error
            raise Unavailable(f"{late}: try again") from error

    async def _enter(self, visit: Visit) -> LiveTail:
        live: LiveTail = await visit.work()
        self._streaming.add(visit)
        return live

    async def _leave(self, visit: Visit) -> None:
        try:
            await visit.leave()
        finally:
            self._streaming.discard(visit)

    def _stream(self, visit: Visit, live: LiveTail) -> Stream:
        events = _Events(
            take=lambda: self._run(visit.look(live)),
            why_ended=lambda: live.error,
            leave=lambda: self._run(self._leave(visit)),
        )
        return Stream(chunks=events, content_type=STREAM_TYPE, headers=STREAM_HEADERS)


class Visit:
    """Authenticates, authorizes and runs one request on the event loop.

    Call ``work`` first. For a stream, then call ``look`` repeatedly and finally ``leave``.
    """

    def __init__(self, backend: Backend, route: Route, wanted: object, shown: str) -> None:
        self._backend = backend
        self._route = route
        self._wanted = wanted
        self._shown = shown
        self._visitor: Visitor = None
        self._token = ""
        self._channel = (
            getattr(wanted, "name", "") if route.action not in (None, Action.OPERATE) else ""
        )
        self._topic = ""
        self._context: AbstractAsyncContextManager[LiveTail] | None = None
        self._leaving = asyncio.Lock()

    @property
    def changes(self) -> bool:
        """Whether the request makes a change, which a preview does not."""
        return bool(getattr(self._wanted, "confirm", self._route.body))

    async def work(self) -> Any:  # noqa: ANN401  what the route gives
        """Return the response or the live tail. Raises: AccessDenied, or the route's error."""
        await self._wait_for_turn()
        self._visitor = await self._backend.reception.greet(self._shown)
        self._token = SHOWN_TOKEN.get()
        VISITOR.set(self._visitor)
        if visiting_user() and possible_topic(self._channel):
            await self._resolve()
        self._check()
        if not self._route.is_stream:
            answer = await self._route.work(self._backend, self._wanted)
            is_preview = isinstance(answer, Change) and not answer.is_done
            if self._route.method != "GET" and not is_preview:
                what = self._route.work.__name__.replace("_", " ")
                self._backend.reception.note(what, getattr(self._wanted, "name", ""), self._visitor)
            return answer
        self._context = self._route.work(self._backend, self._wanted)
        return await self._context.__aenter__()

    async def look(self, live: LiveTail) -> Tail | None:
        """Wait briefly and return new events. Raises: AccessDenied: the permission was revoked."""
        await self._backend.runtime.sleep_ms(EVENT_MS)
        await self._wait_for_turn()
        self._check()
        return live.take()

    async def leave(self) -> None:
        """Close the live tail. The reader's thread and the closing console may both call this."""
        async with self._leaving:
            context, self._context = self._context, None
            if context is not None:
                await context.__aexit__(None, None, None)

    async def _wait_for_turn(self) -> None:
        if (scheduler := self._backend.view.scheduler()) is not None:
            await scheduler.turn(Kind.OTHER, REQUEST_US)

    async def _resolve(self) -> None:
        """Find what a name like ``orders:1`` opens: a partition, or a channel of its own."""
        name = self._channel
        located = await self._backend.ask(Locate(names=(name,)), f"find channel {name!r}")
        if located.channels:
            self._topic = located.channels[0].topic
        else:
            self._channel = name.removesuffix(":0")  # the first partition has the topic's name

    def _check(self) -> None:
        self._backend.reception.check_token(self._token)
        self._backend.reception.check(self._route.action, self._channel, self._visitor, self._topic)


class _Events:
    """Iterates over the events of a live tail, for the thread that sends them to the reader."""

    def __init__(
        self,
        *,
        take: Callable[[], Tail | None],
        why_ended: Callable[[], WoodpeckerError | None],
        leave: Callable[[], object],
    ) -> None:
        self.close = leave
        self._take = take
        self._why_ended = why_ended
        self._is_over = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> bytes:
        if self._is_over:
            raise StopIteration
        for _ in range(SILENT_EVENTS):
            try:
                found, error = self._take(), self._why_ended()
            except AccessDenied as turned:
                self._is_over = True
                return _event("end", Problem(code=turned.code, message=str(turned)))
            if found is not None:
                return _event("messages", found)
            if error is not None:
                self._is_over = True
                return _event("end", Problem(code=error.code, message=str(error)))
        return b": nothing new\n\n"


def _asked(route: Route, names: Mapping[str, str], request: Request) -> object:
    """Parse the request's parameters and body. Raises: InvalidRequest."""
    given: dict[str, object] = {name: unquote(value) for name, value in names.items()}
    for name, value in parse_qsl(request.query, keep_blank_values=True):
        if name in given:
            raise InvalidRequest(f"{name} is given twice")
        given[name] = value
    try:
        if route.body:
            given[BODY] = _body(request, route.body)
        return msgspec.convert(given, route.takes, strict=False)
    except msgspec.ValidationError as error:
        raise InvalidRequest(_plainly(str(error))) from None


def _plainly(problem: str) -> str:
    """Reword msgspec's refusal of a number, because people type these into forms."""
    found = re.fullmatch(
        r"Expected `int[^`]*`(?: ([<>])= (\d+)|, got .*) - at `\$\.(\w+)`", problem
    )
    if found is None:
        return problem
    side, bound, name = found.groups()
    if side is None:
        return f"{name} must be a whole number"
    return f"{name} must be at {'least' if side == '>' else 'most'} {bound}"


def _body(request: Request, kind: type[msgspec.Struct]) -> msgspec.Struct:
    """Decode the JSON body. Raises: InvalidRequest."""
    # A form on another site cannot send this type, even from a browser that omits Origin.
    if request.headers.get("content-type", "").partition(";")[0].strip() != "application/json":
        raise InvalidRequest("send the body with the header Content-Type: application/json")
    try:
        return msgspec.json.decode(request.body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidRequest(f"the request's body is invalid: {error}") from None


def _json(value: object, status: int = 200) -> Page:
    return Page(
        body=msgspec.json.encode(value),
        status=status,
        content_type="application/json",
        headers=HEADERS,
    )


def _problem(status: int, code: str, message: str) -> Page:
    return _json(Error(error=Problem(code=code, message=message)), status)


def _event(name: str, value: object) -> bytes:
    return b"event: %s\ndata: %s\n\n" % (name.encode(), msgspec.json.encode(value))


def _static(path: str) -> Page:
    """Return a static file. Raises: NotFound."""
    found = _files().get("index.html" if path == "/" else path.removeprefix("/static/"))
    if found is None:
        raise NotFound(f"there is no page {path!r}; the console is at / and its API at {ROOT}")
    return Page(body=found.read_bytes(), content_type=TYPES[found.suffix], headers=HEADERS)


@cache
def _files() -> dict[str, Path]:
    return {
        str(path.relative_to(STATIC)): path for path in STATIC.rglob("*") if path.suffix in TYPES
    }
