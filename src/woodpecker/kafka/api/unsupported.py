"""Answers for the features that are not supported. Lists are empty, and the rest gets advice."""

from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire.apis import DESCRIBE_QUORUM, STREAMS_HEARTBEAT, Api
from woodpecker.kafka.wire.cluster_api import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlteredQuotaResponse,
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
)
from woodpecker.kafka.wire.errors import Error

_NO_QUOTAS = "client quotas are not supported: limit topics with `woodpecker quota set`"
_ADVICE = {
    DESCRIBE_QUORUM: "there is no metadata quorum, because the store holds the metadata: "
    "see `woodpecker status`",
    STREAMS_HEARTBEAT: "streams groups are not supported: set group.protocol=classic",
}


def refuse(context: RequestContext, api: Api) -> object:
    """Return the response to one of ``apis.REFUSED``. Clients treat its error as fatal."""
    context.warn_of(api.name, Error.UNSUPPORTED_VERSION, _ADVICE[api.key])
    return api.response(error_code=Error.UNSUPPORTED_VERSION, error_message=_ADVICE[api.key])


async def describe_client_quotas(
    _context: RequestContext, _request: DescribeClientQuotasRequest
) -> DescribeClientQuotasResponse:
    """Report that there are no client quotas. Tools that manage users ask for them first."""
    return DescribeClientQuotasResponse()


async def alter_client_quotas(
    context: RequestContext, request: AlterClientQuotasRequest
) -> AlterClientQuotasResponse:
    """Refuse to set a client quota. Removing one succeeds, as tools do that when deleting a user."""
    answers = []
    for entry in request.entries:
        answer = AlteredQuotaResponse(entity=entry.entity)
        if names := [change.key for change in entry.ops if not change.remove]:
            answer.error_code = Error.INVALID_REQUEST
            answer.error_message = f"{names[0][:200]}: {_NO_QUOTAS}"
            context.warn_of("AlterClientQuotas", Error.INVALID_REQUEST, _NO_QUOTAS)
        answers.append(answer)
    return AlterClientQuotasResponse(entries=answers)
