"""Handles ListConfigResources."""

from __future__ import annotations

from woodpecker.kafka.api.configs import BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC
from woodpecker.kafka.api.login import check
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire.cluster_api import (
    ConfigResource,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access.permissions import Action

TYPES = frozenset({TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP})


async def list_resources(
    context: RequestContext, request: ListConfigResourcesRequest
) -> ListConfigResourcesResponse:
    """List the brokers and the topics that the client may see."""
    # Version 0 asks only for subscriptions to client metrics, of which there are none.
    if context.session.version == 0:
        return ListConfigResourcesResponse()
    types = set(request.resource_types) or TYPES
    try:
        check(context, Action.SEE_CLUSTER_SETTINGS)
        if not types <= TYPES:
            return ListConfigResourcesResponse(error_code=Error.UNSUPPORTED_VERSION)
        brokers = await context.brokers.all(context.session.listener) if BROKER in types else ()
        topics = await context.topics.list() if TOPIC in types else ()
    except KafkaRefusal as refused:
        return ListConfigResourcesResponse(error_code=refused.reason)
    found = [ConfigResource(resource_name=str(one.number), resource_type=BROKER) for one in brokers]
    found += [ConfigResource(resource_name=one.name, resource_type=TOPIC) for one in topics]
    return ListConfigResourcesResponse(config_resources=found)
