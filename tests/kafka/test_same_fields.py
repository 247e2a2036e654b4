"""Every field of every response is what a real Kafka sends, apart from ``fields/intended.py``."""

import asyncio
import json
import traceback
from fnmatch import fnmatchcase

import pytest
from tests.kafka.fields.conversation import Conversation, differences
from tests.kafka.fields.intended import INTENDED, NEVER_SENT
from tests.kafka.fields.programs import PROGRAMS
from tests.kafka.test_acls import client_of, kafka, secured, woodpecker  # noqa: F401  fixtures

from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.generator import Array, Message
from woodpecker.kafka.wire.session_api import ApiVersionsRequest
from woodpecker.kafka.wire.tables import layout_of
from woodpecker.kafka.wire.topics_api import DeleteTopicsRequest, MetadataRequest


async def newest_versions(server):
    """Return the newest version of each request that both Kafka and Woodpecker answer."""
    async with client_of(server.address) as broker:
        offered = (await broker.ask(ApiVersionsRequest(), 0)).api_keys
    newest = {one.api_key: one.max_version for one in offered}
    return {key: min(api.accepted[-1], newest[key]) for key, api in APIS.items()}


async def converse(server, versions):
    """Run all programs. One that fails does not hide what the others find."""
    failures = []
    async with server.connect(*server.admin) as broker:
        names = [one.name for one in (await broker.ask(MetadataRequest())).topics]
        await broker.ask(DeleteTopicsRequest(topic_names=names, timeout_ms=30_000))
    talk = Conversation(server, None, versions)
    for program in PROGRAMS:
        async with server.connect(*server.admin) as talk.broker:
            try:
                await program(talk)
            except Exception:  # noqa: BLE001  it is reported below
                failures.append(f"at {server.address}: {traceback.format_exc()}")
    return talk, failures


def fields_of(layout):
    if isinstance(layout, Array):
        yield from fields_of(layout.element)
    elif isinstance(layout, Message):
        for name, inner in layout.fields.items():
            yield layout.cls, name
            yield from fields_of(inner)


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_every_field_of_every_response(kafka, woodpecker, tmp_path):  # noqa: F811
    versions = await newest_versions(kafka)
    (theirs, their_failures), (ours, our_failures) = await asyncio.gather(
        converse(kafka, versions), converse(woodpecker, versions)
    )
    for name, talk in (("kafka", theirs), ("woodpecker", ours)):
        (tmp_path / f"{name}.json").write_text(json.dumps(talk.responses, indent=1, default=repr))
    found = list(differences(theirs.responses, ours.responses))
    patterns = [pattern for some in INTENDED.values() for pattern in some]
    asked = {name.partition("/")[0] for name in ours.responses}
    declared = {
        field
        for key, api in APIS.items()
        for field in fields_of(layout_of(api.response, versions[key]))
    }
    unseen = {cls.__name__ for cls, _ in declared - ours.seen}
    problems = [
        *their_failures,
        *our_failures,
        *(line for line in found if not any(fnmatchcase(line, one) for one in patterns)),
        *(
            f"{one} is the same now"
            for one in patterns
            if not any(fnmatchcase(line, one) for line in found)
        ),
        *(f"no program sends {api.name}" for api in APIS.values() if api.name not in asked),
        *(f"NEVER_SENT is wrong about {name}" for name in sorted(unseen ^ NEVER_SENT.keys())),
    ]
    assert not problems, "\n".join(["", *problems])
