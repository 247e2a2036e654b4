"""Refuses the kinds of groups that are not supported, with advice for the user and the operator."""

from __future__ import annotations

from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire.apis import STREAMS_HEARTBEAT, Api
from woodpecker.kafka.wire.errors import Error

_ADVICE = {
    STREAMS_HEARTBEAT: "streams groups are not supported: set group.protocol=classic",
}


def refuse(context: RequestContext, api: Api) -> object:
    """Return the response to one of ``apis.REFUSED``. Clients treat its error as fatal."""
    context.warn_of(api.name, Error.UNSUPPORTED_VERSION, _ADVICE[api.key])
    return api.response(error_code=Error.UNSUPPORTED_VERSION, error_message=_ADVICE[api.key])
