"""Tries the console's changes and the commands as each user of ``changes_table.py``.

The console runs its changes as commands with the cluster's secret, so its own check is the only one.
"""

import asyncio

import pytest
import pytest_asyncio
from tests.integration.access.access_kit import Secured, commit, offsets
from tests.integration.access.test_permissions import call
from tests.unit.cli.kit import Cli
from tests.unit.kafka import changes_table as table
from tests.unit.kafka.changes_table import OWNER

from woodpecker.errors import NotFound
from woodpecker.streaming.requests.replicas import DescribeReplicas, RegisterReplica, ReplicaRef

# Those with permissions only elsewhere differ from the others in nothing that these doors decide.
USERS = {user: grants for user, grants in table.COLUMNS.items() if "elsewhere" not in user}
ROUTES = {
    "/channels/{name}/create": "/channels/{new}/create?partitions=1",
    "/channels/{name}/retention": "/channels/{topic}/retention?age=9d",
    "/channels/{name}/delete": "/channels/{topic}/delete?",
    "/channels/{name}/messages": "/channels/{topic}/messages?",
    "/channels/{name}/subscriptions/{subscription}/reset": (
        "/channels/{topic}/subscriptions/{name}/reset?to=latest"
    ),
    "/channels/{name}/subscriptions/{subscription}/reset: a queue": (
        "/channels/{topic}/subscriptions/{name}.queue/reset?to=latest"
    ),
    "/channels/{name}/subscriptions/{subscription}/redrive": (
        "/channels/{topic}/subscriptions/{name}.queue/redrive?"
    ),
    "/groups/{name}/reset": "/groups/{name}/reset?topic={topic}&to=latest",
    "/members/{name}/drain": "/members/standalone/drain?",
}
WORDS = {
    "produce": "{topic} -m x",
    "broadcast send": "{name} --to {topic} --payload x",
    "channel create": "{new}",
    "channel alter": "{topic} --partitions 2 --force",
    "channel delete": "{topic} --yes",
    "channel finish": "{topic} --yes",
    "channel trim": "{topic} --before latest --force --yes",
    "subscribe": "{topic} {name} --max 1",
    "subscription alter": "{topic} {name}.queue --max-deliveries 9",
    "subscription reset": "{topic} {name} latest",
    "subscription delete": "{topic} {name}",
    "group reset": "{name} {topic} latest --kafka {kafka}",
    "group delete": "{name} --kafka {kafka}",
    "replica delete": "{topic} {name} --force --yes",
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def service(tmp_path_factory):
    secured = Secured(tmp_path_factory.mktemp("secured"))
    grants = {user: [one.split() for one in given] for user, given in USERS.items()}
    # `use` on the owner's names would keep the owner from creating them, and `*` does not.
    for given in grants.values():
        given[:] = [["use", "*"] if one[0] == "use" else one for one in given]
    try:
        await secured.start(grants | {"auditor": [("read", "*")]})
        yield secured
    finally:
        secured.process.cleanup()


async def a_scene(service):
    """Create a channel with three messages, and the owner's readers. Return their names."""
    topic = service.fresh("pay")
    name = f"{topic}.theirs"
    async with (
        service.client() as client,
        (await client.create_channel(topic)).producer() as sender,
    ):
        for _ in range(3):
            await sender.send(b"x")
    async with service.client(OWNER) as client, service.kafka(OWNER) as broker:
        channel = await client.open_channel(topic)
        async with channel.subscribe(name), channel.subscribe(f"{name}.queue", shared=True):
            assert await commit(broker, name, topic) == 0
    await call(service, OWNER, RegisterReplica(replica=ReplicaRef(channel=topic, name=name)))
    return {"topic": topic, "name": name, "new": f"{topic}.new", "kafka": service.kafka_address}


async def leave_a_letter(service, scene):
    async with service.client() as client:
        channel, queue = await client.open_channel(scene["topic"]), f"{scene['name']}.queue"
        await client.create_channel(scene["new"])
        async with channel.subscribe(queue, shared=True, dead_letters=scene["new"]) as jobs:
            await jobs.reject(await anext(jobs))
        async with asyncio.timeout(30):
            while not (await channel.describe_queue(queue)).dead:
                await asyncio.sleep(0.05)


async def state(service, scene):
    async with service.client() as client, service.kafka("auditor") as broker:
        names = [name for name in await client.list_channels() if name.startswith(scene["topic"])]
        try:
            channel = await client.open_channel(scene["topic"])
        except NotFound:
            return names
        replicas = await call(service, "member", DescribeReplicas(channel=scene["topic"]))
        return [
            names,
            (channel.partitions, channel.retention_age_s, (await channel.count()).messages),
            [
                (one.name, one.position, one.queue and one.queue.max_deliveries)
                for one in await channel.subscriptions()
            ],
            await offsets(broker, scene["name"]),
            [one.name for one in replicas.replicas],
            await channel.is_finished(),
        ]


def test_every_row_is_tried():
    assert (ROUTES.keys(), WORDS.keys()) == (table.CONSOLE.keys(), table.COMMANDS.keys())


@pytest.mark.parametrize("row", table.CONSOLE)
async def test_the_console_changes_something_only_for_the_users_of_its_row(service, row):
    scene, allowed = await a_scene(service), table.allowed(table.CONSOLE[row]) & USERS.keys()
    if row.endswith("redrive"):
        await leave_a_letter(service, scene)
    path, before = ROUTES[row].format(**scene), await state(service, scene)
    body = {"payload": "x"} if row.endswith("messages") else None
    if body is None:
        path += f"&confirm={(await service.http(f':{service.secret}', path, 'POST'))[1]['confirm']}"
    for user in sorted(USERS.keys() - allowed):
        assert (await service.http(user, path, "POST", body))[0] in (403, 404), user
    assert await state(service, scene) == before
    # A change takes a process, so the preview speaks for all but the weakest user.
    for user in sorted(allowed) if body is None else ():
        assert (await service.http(user, path.partition("&confirm")[0], "POST"))[1]["may_change"], (
            user
        )
    if not row.endswith("drain"):
        user = OWNER if OWNER in allowed else min(allowed, key=len)
        if body is None:
            path = path.partition("&confirm")[0]
            path += f"&confirm={(await service.http(user, path, 'POST'))[1]['confirm']}"
        assert (await service.http(user, path, "POST", body))[0] == 200
        assert await state(service, scene) != before


@pytest.mark.parametrize("row", table.COMMANDS)
async def test_a_command_changes_something_only_for_the_users_of_its_row(service, row, monkeypatch):
    monkeypatch.setenv("WOODPECKER_STREAMING_ADDRESS", service.process.address)

    async def run(user, scene):
        with monkeypatch.context() as patch:
            patch.setenv("WOODPECKER_KEY", service.keys[user])
            words = f"{row} {WORDS[row]}".format(**scene).split()
            return await asyncio.to_thread(Cli(None), *words)

    scene, allowed = await a_scene(service), table.allowed(table.COMMANDS[row]) & USERS.keys()
    before = await state(service, scene)
    for user in sorted(USERS.keys() - allowed):
        assert (await run(user, scene)).exit_code, user
    assert await state(service, scene) == before
    for user in table.COMMANDS[row]:
        done = await run(user, scene)
        assert done.exit_code == 0, (user, done.stderr)
        assert await state(service, scene) != before, user
        before = await state(service, scene := await a_scene(service))


async def test_the_console_resets_no_group_that_is_hidden_or_missing(service):
    own = await a_scene(service)
    async with service.kafka("auditor") as broker, service.client() as client:
        assert await commit(broker, "payroll", "shop") == 0
        number = (await client.open_channel(own["topic"])).vcid
        for name in ("payroll", "missing"):
            path = f"/groups/{name}/reset?topic={own['topic']}&to=latest&confirm={number}"
            assert (await service.http("read manage", path, "POST"))[0] == 404
        assert (await offsets(broker, "payroll"), await offsets(broker, "missing")) == (
            {"shop": 1},
            {},
        )
