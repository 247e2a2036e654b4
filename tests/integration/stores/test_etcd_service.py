"""A service keeps its logins and ids through a loss of a real etcd, and a healthy one is left alone."""

import asyncio
import uuid
from contextlib import closing

import pytest
from confluent_kafka import OFFSET_BEGINNING, TopicCollection, TopicPartition
from confluent_kafka.admin import AdminClient
from tests.integration.etcd_kit import PARTITIONS, PATIENCE_S, a_site, receive
from tests.integration.stores.test_etcd_loss import RELEASE, holds_in

ADD_USER, OPEN = "woodpecker user add NAME", "woodpecker cluster open"
PLACES = [TopicPartition("cards", number, OFFSET_BEGINNING) for number in range(PARTITIONS)]


async def begin(site, release):
    site.use(release)
    await site.start_members(1)
    site.create("cards")
    rows = site.send("cards", 9)
    assert len(rows) == 9
    return rows


async def kill(site):
    await site.nodes.pop().kill()
    site.use("today")


async def login_holds(site, *command):
    code, holds = await holds_in(site, *command)
    assert code == 0
    return [one["command"] for one in holds if one["kind"] == "logins"]


def ids_of(site):
    admin = AdminClient(site.brokers)
    found = admin.list_topics(timeout=PATIENCE_S)
    topic = admin.describe_topics(TopicCollection(["cards"]))["cards"].result()
    return found.cluster_id, set(found.brokers), str(topic.topic_id)


@pytest.mark.slow
@pytest.mark.parametrize("metadata", ["lost", "old"])
@pytest.mark.parametrize("notes", ["none", "upgraded", "running"])
@pytest.mark.timeout(400)
async def test_a_protected_service_returns_closed(tmp_path, seaweed, notes, metadata):
    async with a_site(tmp_path, seaweed) as site:
        rows = await begin(site, "today" if notes == "running" else RELEASE)
        site.etcd.save_snapshot(tmp_path / "snapshot")
        await site.must("user", "add", "shop", "--read", "cards")
        if notes == "upgraded":
            await site.nodes[0].stop()
        if notes != "running":
            await kill(site)
        if notes == "upgraded":
            await site.must("cluster", "upgrade")
        if metadata == "old":
            site.etcd.restore_snapshot(tmp_path / "snapshot")
        else:
            site.etcd.lose_data()

        command = OPEN if notes == "none" else ADD_USER
        assert await login_holds(site, "repair", "--yes") == [command]
        await site.start_members(1 - len(site.nodes))
        await site.until_journals_serve()
        await site.nodes[0].wait_ready(PATIENCE_S)
        await site.until_status_says(command)
        with closing(site.consumer()) as stranger:
            stranger.assign(PLACES)
            assert not site.send("cards", 3, seconds=3)
            told = await site.must("user", "add", "shop", "--read", "cards")
            (key,) = (one[5:] for one in told.splitlines() if one.startswith("shop:"))
            login = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "shop"}
            login |= {"sasl.password": key, "security.protocol": "SASL_PLAINTEXT"}
            with closing(site.consumer(**login)) as user:
                user.assign(PLACES)
                receive(user, rows)
            assert all(one.error() for one in stranger.consume(9, 1))
        assert not await login_holds(site, "status")
        code, told = await site.run("cluster", "open")
        assert code and "cannot be undone" in told


@pytest.mark.slow
@pytest.mark.parametrize("release", ["today", RELEASE, "06ecce13"])
@pytest.mark.timeout(400)
async def test_an_open_service_returns_with_its_ids(tmp_path, seaweed, release):
    async with a_site(tmp_path, seaweed) as site:
        rows, ids = await begin(site, release), ids_of(site)
        await site.nodes[0].stop()
        await kill(site)
        if release != "today":
            await site.must("cluster", "upgrade")
        site.etcd.lose_data()
        assert not await login_holds(site, "repair", "--yes")
        await site.start_members(1)
        site.check_stored(rows)
        assert ids_of(site) == ids


@pytest.mark.slow
@pytest.mark.timeout(900)
async def test_fifty_repairs_of_a_healthy_cluster_find_nothing(tmp_path, seaweed):
    def come_and_go():
        admin, count = AdminClient(site.brokers), 0
        while not is_over:
            site.create(name := uuid.uuid4().hex)
            assert len(site.send("cards", 3)) == 3
            admin.delete_topics([name], operation_timeout=PATIENCE_S)[name].result()
            count += 1
        return count

    async with a_site(tmp_path, seaweed) as site:
        await begin(site, "today")
        is_over = False
        changes = asyncio.create_task(asyncio.to_thread(come_and_go))
        try:
            for _ in range(50):
                assert "nothing to repair" in await site.must("repair", "--yes")
        finally:
            is_over = True
            assert await changes > 1
