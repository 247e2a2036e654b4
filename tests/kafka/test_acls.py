"""ACLs and passwords on a real server, and in the slow tier beside a real Kafka."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest
from tests.integration.access.access_kit import TOPIC, Secured, commit
from tests.integration.access.test_permissions import error_codes
from tests.kafka import acl_table as table
from tests.kafka.conftest import CACHE
from tests.kafka.tools import kafka_tools
from tests.unit.kafka.acl_kit import acls, creating, logs_in, upsertion

from woodpecker.bench.peers.kafka_server import kafka_server
from woodpecker.bench.processes import HOST, free_port
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.cluster_api import DescribeClusterRequest
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import DescribeGroupsRequest
from woodpecker.kafka.wire.passwords_api import AlterPasswordsRequest

PASSWORD = "open:sesame"
TIMEOUT_S = 60
DENIALS = {error for error in Error if error.name.endswith("AUTHORIZATION_FAILED")}
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"
KAFKA_SETTINGS = """
listeners=PLAINTEXT://{host}:{{port}},CONTROLLER://{host}:{{controller}},USERS://{host}:{users}
advertised.listeners=PLAINTEXT://{host}:{{port}},USERS://{host}:{users}
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,USERS:SASL_PLAINTEXT
sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512
listener.name.users.scram-sha-256.sasl.jaas.config={scram};
listener.name.users.scram-sha-512.sasl.jaas.config={scram};
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:admin
offsets.topic.num.partitions=1
transaction.state.log.num.partitions=1
group.share.enable=true
share.coordinator.state.topic.num.partitions=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
"""


def client_of(address):
    host, port = address.rsplit(":", 1)
    return KafkaClient(host, int(port))


@dataclass
class Server:
    address: str
    admin: tuple[str, str]

    @asynccontextmanager
    async def connect(self, user, password=PASSWORD):
        """Log in as soon as that works, because Kafka's brokers learn of a change after a delay."""
        for _ in range(10 * TIMEOUT_S):
            async with client_of(self.address) as broker:
                if await logs_in(broker, user, password):
                    yield broker
                    return
            await asyncio.sleep(0.1)
        pytest.fail(f"{user} cannot log in")

    async def add_users(self, rows):
        """Store the ACLs first, so that a user who can log in also has them."""
        given = [one for user, text in rows.items() for one in acls(user, text)]
        passwords = AlterPasswordsRequest(upsertions=[upsertion(user, PASSWORD) for user in rows])
        async with self.connect(*self.admin) as admin:
            for request in (creating(given), passwords):
                assert error_codes(await admin.ask(request)) <= {Error.NONE}


@pytest.fixture
async def secured(tmp_path):
    service = Secured(tmp_path)
    try:
        await service.start({"first": []})
        yield service
    finally:
        service.process.cleanup()


@pytest.fixture
def woodpecker(secured):
    return Server(secured.kafka_address, ("_cluster", secured.secret))


@pytest.fixture
async def kafka(tmp_path):
    port = free_port()
    settings = KAFKA_SETTINGS.format(host=HOST, users=port, scram=SCRAM)
    async with kafka_server(tmp_path, CACHE, settings=settings) as (address, _):
        async with client_of(address) as broker:
            await broker.ask(table.create(TOPIC))
            await broker.ask(AlterPasswordsRequest(upsertions=[upsertion("admin", PASSWORD)]))
        yield Server(f"{HOST}:{port}", ("admin", PASSWORD))


async def run_table(server):
    """Return all error codes and authorized operations, and the decisions that contradict the table."""
    rows = {f"user{number}": text for number, text in enumerate(table.ALLOWED)}
    await server.add_users(rows)
    async with server.connect(*server.admin) as admin, asyncio.timeout(TIMEOUT_S):
        for name in ("find-group", "find-txn", "commit"):
            while error_codes(await admin.ask(table.REQUESTS[name])) - {Error.NONE}:
                await asyncio.sleep(0.1)
    answers, wrong = {}, {}
    for user, text in rows.items():
        async with server.connect(*server.admin) as admin, server.connect(user) as broker:
            await admin.ask(table.create(table.SPARE))
            for name, request in table.REQUESTS.items():
                answers[text, name] = error_codes(await broker.ask(request)) & DENIALS
            allowed = {name for name in table.REQUESTS if not answers[text, name]}
            for name, (request, shown) in table.LISTINGS.items():
                if shown in repr(await broker.ask(request)):
                    allowed.add(name)
            answers[text, "operations"] = await authorized_operations(broker)
        if difference := allowed ^ set(table.ALLOWED[text].split()):
            wrong[text] = difference
    return answers, wrong


async def authorized_operations(broker):
    request = table.metadata(
        TOPIC, include_topic_authorized_operations=True, include_cluster_authorized_operations=True
    )
    found = await broker.ask(request, 8)
    cluster = await broker.ask(DescribeClusterRequest(include_cluster_authorized_operations=True))
    assert cluster.cluster_authorized_operations == found.cluster_authorized_operations
    request = DescribeGroupsRequest(groups=[table.GROUP], include_authorized_operations=True)
    (group,) = (await broker.ask(request)).groups
    return (
        found.topics[0].topic_authorized_operations,
        group.authorized_operations,
        found.cluster_authorized_operations,
    )


async def test_acls_allow_what_the_table_says(woodpecker):
    answers, wrong = await run_table(woodpecker)
    assert not wrong, str(wrong)
    read, alter, describe = 1 << 3, 1 << 7, 1 << 8
    reader = answers["allow read group *; allow read topic *", "operations"]
    assert reader == (read | describe, read | describe, 0)
    assert answers["allow alter cluster", "operations"][2] == alter | describe


async def test_the_console_takes_passwords_and_enforces_acls(secured, woodpecker):
    async with secured.client() as client:
        for name in ("mail", "hidden"):
            async with (await client.open_channel("shop")).subscribe(name):
                pass
    async with woodpecker.connect(*woodpecker.admin) as admin:
        assert await commit(admin, "mail", "shop") == Error.NONE
    await woodpecker.add_users(
        {
            "ann": f"allow read topic *; deny all topic {TOPIC}; allow alter cluster; allow describe group mail",
            "near": "allow read topic * 127.0.0.1; allow read topic shop; deny all topic shop ::1",
        }
    )
    ann, near = f"ann:{PASSWORD}", f"near:{PASSWORD}"
    statuses = {
        (ann, "/channels/shop/messages", "GET"): 200,
        ("ann:open", "/channels/shop/messages", "GET"): 401,
        (ann, f"/channels/{TOPIC}/messages", "GET"): 404,
        (ann, f"/channels/{TOPIC}:0/messages", "GET"): 404,
        (ann, "/logs/stream.p0/entries", "GET"): 403,
        (ann, "/groups", "GET"): 200,
        (ann, "/channels/shop/subscriptions/mail/reset?to=latest&confirm=mail", "POST"): 403,
        (ann, "/groups/mail/reset?topic=shop&to=latest&confirm=mail", "POST"): 403,
        (near, f"/channels/{TOPIC}/messages", "GET"): 404,
        (near, "/channels/shop/messages", "GET"): 404,
        (near, "/users", "GET"): 403,
    }
    assert {asked: (await secured.http(*asked))[0] for asked in statuses} == statuses
    _, found = await secured.http(ann, "/channels/shop/subscriptions")
    assert [one["name"] for one in found["subscriptions"]] == ["mail"]
    _, found = await secured.http(ann, "/users")
    assert (found["users"][0]["passwords"], len(found["acls"])) == (["SCRAM-SHA-256"], 7)

    # Unlike the console, the gRPC port knows the client's address.
    async with woodpecker.connect(*woodpecker.admin) as admin:
        given = acls("first", "allow read topic shop 127.0.0.1; allow read topic * 192.0.2.1")
        await admin.ask(creating(given))
    async with secured.client("first") as client:
        assert await client.list_channels() == ["shop"]


USER = "configs --entity-type users --entity-name ann"
COMMANDS = (
    f"{USER} --alter --add-config SCRAM-SHA-256=[iterations=8192,password=first]",
    f"{USER} --alter --add-config SCRAM-SHA-512=[password=second]",
    f"{USER} --describe",
    f"{USER} --alter --delete-config SCRAM-SHA-256",
    f"{USER} --describe",
    "acls --add --allow-principal User:ann --producer --topic pay. --transactional-id pay. --resource-pattern-type prefixed",
    "acls --add --allow-principal User:* --consumer --topic * --group mail",
    "acls --add --deny-principal User:ann --deny-host 127.0.0.1 --topic shop",
    "acls --add --allow-principal User:ann --cluster --operation Describe",
    "acls --list",
    "acls --list --principal User:ann",
    f"acls --list --topic {TOPIC} --resource-pattern-type match",
    "acls --remove --force --allow-principal User:* --consumer --topic * --group mail",
    "acls --remove --force --cluster",
    "acls --list",
)
REFUSED = (
    f"{USER} --alter --delete-config SCRAM-SHA-256",
    f"{USER} --alter --add-config SCRAM-SHA-256=[iterations=20000,password=first]",
)


async def run_tools(tools, server, directory):
    """Return the sorted output of each command, because Kafka's lists have no fixed order."""

    async def run(command, user, password, mechanism="SCRAM-SHA-256"):
        file = directory / "client.properties"
        file.write_text(
            f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n"
            f'sasl.jaas.config={SCRAM} username="{user}" password="{password}";\n'
        )
        return await tools.run(server.address, f"{command} --command-config {file}")

    outputs = []
    for number, command in enumerate((*COMMANDS, *REFUSED)):
        # A broker that knows this new user also knows all earlier changes.
        async with server.connect(*server.admin) as admin:
            await admin.ask(AlterPasswordsRequest(upsertions=[upsertion(f"u{number}", PASSWORD)]))
        async with server.connect(f"u{number}"):
            result = await run(command, *server.admin)
        assert result.ok == (number < len(COMMANDS)), (command, result.text)
        lines = [sorted(line.replace(",", " ").split()) for line in result.lines if result.ok]
        outputs.append((command, sorted(lines)))
    assert (await run("topics --list", "ann", "second", "SCRAM-SHA-512")).lines == [TOPIC]
    assert not (await run("acls --list", "ann", "second", "SCRAM-SHA-512")).ok
    assert not (await run("topics --list", "ann", "first")).ok
    return outputs


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_kafkas_tools_print_the_same(kafka, woodpecker, tmp_path):
    async with kafka_tools() as tools:
        assert await run_tools(tools, woodpecker, tmp_path) == await run_tools(
            tools, kafka, tmp_path
        )


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_kafka_decides_the_same(kafka, woodpecker):
    (theirs, wrong), (ours, _) = await run_table(kafka), await run_table(woodpecker)
    different = {key: (one, ours[key]) for key, one in theirs.items() if one != ours[key]}
    assert not wrong | different, str(wrong | different)
