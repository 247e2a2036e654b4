"""Rewrites requests for the versions that have topic ids, or that take many keys at once."""

from copy import deepcopy

from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire import records_api as records
from woodpecker.kafka.wire import topics_api as topics
from woodpecker.kafka.wire import transactions_api as txn


async def topic_ids(client):
    """The ids of the topics that the client sees, by name."""
    answer = await client.ask(topics.MetadataRequest(), 12)
    return {one.name: one.topic_id for one in answer.topics}


def in_any_version(original, ids):
    """Return a copy of a request that means the same in the newest version as in the usual one."""
    match request := deepcopy(original):
        case records.ProduceRequest():
            for one in request.topic_data:
                one.topic_id = ids[one.name]
        case records.FetchRequest():
            for one in (*request.topics, *request.forgotten_topics_data):
                one.topic_id = ids[one.topic]
        case groups.OffsetCommitRequest() | groups.OffsetFetchRequest():
            for one in request.topics or ():
                one.topic_id = ids[one.name]
        case groups.FindCoordinatorRequest():
            request.coordinator_keys = [request.key]
        case topics.DeleteTopicsRequest():
            request.topics = [
                topics.TopicToDelete(topic_id=ids[one]) for one in request.topic_names
            ]
        case txn.AddPartitionsToTxnRequest():
            names = "transactional_id", "producer_id", "producer_epoch", "topics"
            fields = {name: getattr(request, f"v3_and_below_{name}") for name in names}
            request.transactions = [txn.AddedTransaction(**fields)]
    if isinstance(request, groups.OffsetFetchRequest):
        request.groups = [groups.OffsetFetchGroup(group_id=request.group_id, topics=request.topics)]
    return request
