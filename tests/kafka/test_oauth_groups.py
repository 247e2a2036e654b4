"""People log in through their groups at a real OAuth server, and no user is ever added."""

import asyncio
import re
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from tests.kafka.conftest import up_for_kafka
from tests.kafka.test_login import sent, topics_of
from tests.kafka.test_oauth import TIMEOUT_S, a_broker, console, librdkafka, until
from tests.kit.servers.oidc import OidcServer, install_oidc_provider
from tests.tiers import size

import woodpecker as wp
from woodpecker.app.streaming import access_of, connect
from woodpecker.base.host.machine import rss_mb
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.streaming.core.access import users

GROUPS, WAVES = 50, 5


@asynccontextmanager
async def company(directory, people, teams, *, lifetime_s=3600, store=None):
    """Each team may read and write the topic of its name."""
    try:
        library = await install_oidc_provider()
    except NotFound as error:
        pytest.skip(str(error))
    issuer = OidcServer(directory / "oidc", library, list(people), lifetime_s=lifetime_s)
    server = up_for_kafka(directory)
    server.argv += [*issuer.flags, "--oauth-groups-claim", "groups"]
    if store:
        server.argv[server.argv.index("--store") + 1] = store
    store = store or str(directory / "store")

    def with_teams(rules):
        for team in teams:
            grants = [users.make_grant(right, team) for right in ("read", "write")]
            rules = users.granted(rules, f"Group:{team}", grants)
        return users.granted(rules, "Group:admins", [users.make_grant("manage")])

    try:
        async with wp.connect(store) as client:
            await client.create_log("setup")
            await access_of(client).change(with_teams)
        await issuer.start()
        await server.start()
        first = next(iter(people))
        issuer.set_groups({first: ["admins"]})
        async with connect(server.address, token=lambda: issuer.token(first)) as admin:
            await asyncio.gather(*(admin.create_channel(team) for team in teams))
        issuer.set_groups(people)
        yield SimpleNamespace(issuer=issuer, server=server, store=store)
    finally:
        server.cleanup()
        await issuer.kill()


async def requests_s(server):
    """The requests to the bucket per second, while nobody uses the service."""

    async def total():
        found = re.findall(
            r"^woodpecker_store_requests_total{.*} (\S+)",
            await server.page("/metrics"),
            re.MULTILINE,
        )
        return sum(map(float, found))

    await asyncio.sleep(5)
    before, began = await total(), time.monotonic()
    await asyncio.sleep(20)
    return (await total() - before) / (time.monotonic() - began)


@pytest.mark.slow
@pytest.mark.timeout(1200)
async def test_thousands_of_people_log_in_and_leave_nothing_behind(tmp_path, seaweed):
    count, teams = size(1_000, full=5_000), [f"team-{number}" for number in range(GROUPS)]
    people = {f"person-{number}@example.com": [teams[number % GROUPS]] for number in range(count)}
    keys = f"access_key_id={seaweed.ACCESS_KEY}&secret_access_key={seaweed.SECRET_KEY}"
    store = f"{seaweed.url(prefix=tmp_path.name)}&{keys}"

    async def log_in(names):
        for name in names:
            async with a_broker(service) as broker:
                await broker.log_in_with_token(
                    await asyncio.to_thread(service.issuer.token, name), {}
                )
                seen = (await broker.ask(MetadataRequest(topics=None))).topics
            assert [topic.name for topic in seen] == people[name]

    async with company(tmp_path, people, teams, lifetime_s=10, store=store) as service:
        memory, idle = [], await requests_s(service.server)
        for wave in range(WAVES):
            names = list(people)[wave::WAVES]
            await asyncio.gather(*(log_in(names[lane::4]) for lane in range(4)))
            memory.append(round(rss_mb(service.server.pid), 1))
        later = await requests_s(service.server)
        print(f"{count} people; MB after each fifth: {memory}; requests/s: {idle:.1f}, {later:.1f}")  # noqa: T201
        # The caches keep a caller for a minute. A unit test shows that they are empty afterwards.
        assert memory[-1] - memory[0] < 25
        assert later < 2 * idle + 1
        async with wp.connect(store) as client:
            assert not (await access_of(client).load()).users


@pytest.mark.slow
async def test_whoever_changes_teams_has_the_old_permissions_only_until_the_old_token_ends(
    tmp_path,
):
    async with (
        company(
            tmp_path, {"ann": ["red"], "bob": ["red"]}, ["red", "blue"], lifetime_s=8
        ) as service,
        connect(service.server.address, token=lambda: service.issuer.token("ann")) as ann,
        connect(service.server.address, token=lambda: service.issuer.token("bob")) as bob,
        asyncio.timeout(TIMEOUT_S),
    ):
        seen = {ann: [], bob: []}

        async def follow(client):
            async for message in (await client.open_channel("red")).consume():
                seen[client].append(message.payload)

        async def shown(token):
            status, body = await console(service, token)
            assert (await console(service, token, "/groups"))[0] == status
            return [one["name"] for one in body["channels"]] if status == 200 else status

        of_ann, of_bob = (asyncio.create_task(follow(client)) for client in seen)
        assert await asyncio.to_thread(sent, librdkafka(service, "ann"), "red") is None
        await until(lambda: all(seen.values()))
        old = service.issuer.token("ann")
        service.issuer.set_groups({"ann": ["blue"]})
        assert (await shown(old), await shown(service.issuer.token("ann"))) == (["red"], ["blue"])
        assert await asyncio.to_thread(topics_of, librdkafka(service, "ann")) == ["blue"]

        with pytest.raises(NotFound):
            await of_ann
        while await shown(old) != 401:
            await asyncio.sleep(0.5)
        assert await asyncio.to_thread(sent, librdkafka(service, "bob"), "red") is None
        await until(lambda: len(seen[bob]) == 2)
        assert len(seen[ann]) == 1
        of_bob.cancel()

        service.issuer.set_groups({"ann": []})
        async with a_broker(service) as broker:
            with pytest.raises(InvalidRequest, match="no user 'ann'"):
                await broker.log_in_with_token(service.issuer.token("ann"), {})
