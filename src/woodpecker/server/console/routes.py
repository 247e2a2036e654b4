"""The table of the routes of /api/v1, which drives both the server and the OpenAPI document."""

import re
import sys
from collections.abc import Awaitable, Callable
from typing import Any, get_type_hints

import msgspec

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.server.console import (
    answers,
    asked,
    changes,
    channels,
    doctor,
    groups,
    logs,
    managing,
    messages,
    overview,
    partitions,
    redrives,
    replicas,
    search,
    sending,
    transactions,
    users,
)
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.login import SHOWN_TOKEN, VISITOR
from woodpecker.streaming.core.access.permissions import Action

ROOT = "/api/v1"
BODY = "body"
STREAM_TYPE = "text/event-stream"

_NAME = re.compile(r"\{(\w+)\}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """One route.

    Attributes:
        work: the handler. Its docstring is the route's summary in the OpenAPI document.
        is_stream: whether the response is a stream of events.
        action: the permission that is needed. With None, any user passes and the handler filters.
    """

    path: str
    work: Callable[[Backend, Any], Any]
    takes: type[asked.Asked]
    gives: type[msgspec.Struct]
    method: str = "GET"
    is_stream: bool = False
    action: Action | None = Action.OPERATE

    @property
    def body(self) -> type[msgspec.Struct] | None:
        """The type of the request's JSON body, if it has one."""
        found: type[msgspec.Struct] | None = get_type_hints(self.takes).get(BODY)
        return found

    def match(self, path: str) -> dict[str, str] | None:
        """Return the percent-encoded names in ``path``, or None if it belongs to another route."""
        found = re.fullmatch(_NAME.sub(r"(?P<\1>[^/]+)", self.path), path)
        return None if found is None else found.groupdict()


def _route(
    path: str,
    work: Callable[[Backend, Any], Awaitable[Any]],
    action: Action | None = Action.OPERATE,
    method: str = "GET",
) -> Route:
    hints = get_type_hints(work)
    gives = hints.pop("return")
    takes = list(hints.values())[1]
    return Route(path=path, work=work, takes=takes, gives=gives, method=method, action=action)


async def login(backend: Backend, _: asked.Asked) -> answers.Login:
    """Exchange a user's name and key, sent as Basic authentication, for a token"""
    logins, shown = backend.reception.logins, SHOWN_TOKEN.get()
    # A token that could be exchanged for another would outlast its logout and its expiry.
    return answers.Login(token=logins.begin(VISITOR.get()) if logins.find(shown) is None else shown)


async def logout(backend: Backend, _: asked.Asked) -> answers.Logout:
    """End the login whose token this request carries, together with its live tails"""
    backend.reception.logins.end(SHOWN_TOKEN.get())
    return answers.Logout()


async def session(backend: Backend, _: asked.Asked) -> answers.Session:
    """Tell which parts of the console the user may use"""
    return answers.Session(
        may_operate=backend.reception.allows(Action.OPERATE, ""),
        may_list_users=backend.reception.allows(Action.DESCRIBE_CLUSTER, ""),
        may_change=backend.view.may_change,
        may_read_everything=backend.reception.reads_everything(),
    )


ROUTES = (
    _route("/login", login, None, "POST"),
    _route("/logout", logout, None, "POST"),
    _route("/session", session, None),
    _route("/overview", overview.overview),
    _route("/history", overview.history),
    _route("/members", overview.members),
    _route("/channels", channels.list_channels, None),
    _route("/channels/{name}", channels.describe_channel, Action.READ),
    _route("/channels/{name}/create", managing.create_channel, None, "POST"),
    _route("/channels/{name}/retention", managing.change_retention, Action.SEE, "POST"),
    _route("/channels/{name}/delete", managing.delete_channel, Action.SEE, "POST"),
    _route("/channels/{name}/partitions", partitions.list_partitions, Action.READ),
    _route("/channels/{name}/messages", search.read_messages, Action.READ),
    _route("/channels/{name}/messages", sending.send_message, Action.WRITE, "POST"),
    Route(
        path="/channels/{name}/tail",
        work=messages.tail,
        takes=asked.Tailing,
        gives=answers.Tail,
        is_stream=True,
        action=Action.READ,
    ),
    _route("/channels/{name}/subscriptions", channels.list_subscriptions, Action.READ),
    _route("/channels/{name}/replicas", replicas.list_replicas, Action.READ),
    _route("/groups", groups.list_groups, None),
    _route("/groups/{name}/reset", changes.reset_group, None, "POST"),
    _route("/transactions", transactions.list_transactions, None),
    _route("/users", users.list_users, Action.DESCRIBE_CLUSTER),
    _route("/logs", logs.list_logs),
    _route("/logs/{name}", logs.describe_log),
    _route("/logs/{name}/entries", logs.read_entries),
    _route(
        "/channels/{name}/subscriptions/{subscription}/reset",
        changes.reset_subscription,
        Action.READ,
        "POST",
    ),
    _route(
        "/channels/{name}/subscriptions/{subscription}/redrive",
        redrives.redrive_queue,
        Action.READ,
        "POST",
    ),
    _route("/channels/{name}/redrives", redrives.list_redrives, Action.READ),
    _route("/members/{name}/drain", changes.drain_member, method="POST"),
    _route("/doctor", doctor.examine, method="POST"),
)


def document() -> dict[str, Any]:
    """Return the OpenAPI document."""
    types = [answers.Error, *(route.gives for route in ROUTES)]
    types += [route.body for route in ROUTES if route.body]
    _, parts = msgspec.json.schema_components(types, ref_template="#/components/schemas/{name}")
    paths: dict[str, dict[str, Any]] = {}
    for route in ROUTES:
        paths.setdefault(ROOT + route.path, {})[route.method.lower()] = _operation(route)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Woodpecker",
            "version": "1",
            "description": "The API behind the console. Later versions only add routes and fields.",
        },
        # The empty entry allows no login, which works while there are no users and no secret.
        "security": [{"key": []}, {"token": []}, {}],
        "paths": paths,
        "components": {
            "schemas": dict(sorted(parts.items())),
            "securitySchemes": {
                "key": {"type": "http", "scheme": "basic", "description": "A user's name and key."},
                "token": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "A token from /login, or an OAuth token.",
                },
            },
        },
    }


def _operation(route: Route) -> dict[str, Any]:
    content = STREAM_TYPE if route.is_stream else "application/json"
    operation: dict[str, Any] = {
        "operationId": route.work.__name__,
        "summary": (route.work.__doc__ or "").strip(),
        "parameters": [_parameter(route, name, part) for name, part in _parameters(route)],
        "responses": {
            "200": {
                "description": "One event." if route.is_stream else "Success.",
                "content": {content: {"schema": _reference(route.gives)}},
            },
            "default": {
                "description": "An error.",
                "content": {"application/json": {"schema": _reference(answers.Error)}},
            },
        },
    }
    if route.body:
        body = {"application/json": {"schema": _reference(route.body)}}
        operation["requestBody"] = {"required": True, "content": body}
    return operation


def _parameters(route: Route) -> list[tuple[str, dict[str, Any]]]:
    schema = msgspec.json.schema(route.takes)
    found = schema["$defs"][route.takes.__name__]["properties"]
    return [(name, part) for name, part in found.items() if name != BODY]


def _parameter(route: Route, name: str, schema: dict[str, Any]) -> dict[str, Any]:
    is_in_path = f"{{{name}}}" in route.path
    schema = dict(schema)
    return {
        "name": name,
        "in": "path" if is_in_path else "query",
        "required": is_in_path,
        "description": schema.pop("description", ""),
        "schema": schema,
    }


def _reference(answer: type[msgspec.Struct]) -> dict[str, str]:
    return {"$ref": f"#/components/schemas/{answer.__name__}"}


if __name__ == "__main__":  # make openapi
    sys.stdout.write(msgspec.json.format(msgspec.json.encode(document()), indent=2).decode() + "\n")
