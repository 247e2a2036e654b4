"""The versions of Kafka 3 and 4 that are not advertised, apart from their topic ids."""

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request
from tests.unit.kafka.test_fetch import delete_records
from tests.unit.kafka.test_group_admin import commit
from tests.unit.kafka.test_permissions import two_users
from tests.unit.kafka.txn_kit import txn_batch
from tests.unit.kafka.versions_kit import in_any_version, topic_ids

from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire import records_api as records
from woodpecker.kafka.wire import transactions_api as txn
from woodpecker.kafka.wire.cluster_api import ListConfigResourcesRequest
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.transaction_admin_api import ListTransactionsRequest
from woodpecker.testing.virtual import on_virtual_time


def init(name, **more):
    return records.InitProducerIdRequest(
        transactional_id=name, transaction_timeout_ms=60_000, **more
    )


@pytest.mark.parametrize("version", [5, 8, 9, 13])
@on_virtual_time
async def test_produce_reports_the_log_start_offset(version):
    async def start(client):
        asked = in_any_version(produce_request("t", batch(b"v")), ids)
        answer = await client.ask(asked, version)
        return answer.responses[0].partition_responses[0].log_start_offset

    async with a_service() as service:
        client = service.connect()
        await client.create("t", {"retention.ms": "3600000"})
        ids = await topic_ids(client)
        assert [await start(client) for _ in range(3)] == [0, 0, 0]
        await delete_records(service.connect(), 0, 2)
        assert [await start(client), await start(service.connect())] == [2, 2]
        await client.alter("t", {"retention.ms": "1000"})
        await service.runtime.sleep_ms(5_000)
        assert (await client.offset("t", -2)).offset == 5
        assert await start(client) == 5


@on_virtual_time
async def test_everything_is_local_and_nothing_is_in_tiered_storage():
    async def listed(time_ms, version):
        one = records.ListOffsetsPartition(partition_index=0, timestamp=time_ms)
        topics = [records.ListOffsetsTopic(name="t", partitions=[one])]
        answer = await client.ask(records.ListOffsetsRequest(topics=topics), version)
        return answer.topics[0].partitions[0].error_code, answer.topics[0].partitions[0].offset

    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        await client.produce("t", batch(b"a", b"b", b"c"))
        await delete_records(client, 0, 2)
        assert [await listed(-4, 8), await listed(-5, 9)] == [(0, 2), (0, -1)]
        for time_ms, version in (-4, 7), (-5, 8), (-6, 10):
            assert await listed(time_ms, version) == (Error.UNSUPPORTED_VERSION, -1)


@on_virtual_time
async def test_each_key_gets_its_own_coordinator_or_error():
    async with two_users() as (_, connect, _):
        asked = groups.FindCoordinatorRequest(key_type=1, coordinator_keys=["other", "pay"])
        found = (await connect("pay").ask(asked, 4)).coordinators
        assert [(one.key, one.node_id, one.error_code) for one in found] == [
            ("other", -1, Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
            ("pay", 1, Error.NONE),
        ]
        asked.key_type = 2
        found = (await connect("pay").ask(asked, 6)).coordinators
        assert [one.error_code for one in found] == [Error.INVALID_REQUEST] * 2


@on_virtual_time
async def test_a_missing_group_is_an_error_from_version_6_and_so_is_a_hidden_one():
    async def described(user, version):
        asked = groups.DescribeGroupsRequest(groups=["g", "h"])
        found = (await connect(user).ask(asked, version)).groups
        return [(one.group_state, one.error_code) for one in found]

    async with two_users() as (_, connect, _):
        await commit(connect("pay"), "g", "pay", 1)
        missing = "Dead", Error.GROUP_ID_NOT_FOUND
        assert await described("pay", 5) == [("Empty", 0), ("Dead", 0)]
        assert await described("pay", 6) == [("Empty", 0), missing]
        assert await described("lee", 6) == [missing, missing]


@on_virtual_time
async def test_the_newest_versions_run_transactions_by_the_first_protocol():
    async def send(sequence):
        asked = produce_request("t", txn_batch(mine.producer_id, 0, sequence, b"v"))
        asked.transactional_id = "id"
        answer = await client.ask(in_any_version(asked, ids), 13)
        return answer.responses[0].partition_responses[0].error_code

    async def add(**more):
        topics = [txn.AddedTopic(name="t", partitions=[0])]
        added = [txn.AddedTransaction(**who, topics=topics, **more)]
        return await client.ask(txn.AddPartitionsToTxnRequest(transactions=added), 5)

    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        ids, mine = await topic_ids(client), await client.ask(init("id"), 6)
        who = {"transactional_id": "id", "producer_id": mine.producer_id, "producer_epoch": 0}
        assert (await add(verify_only=True)).error_code == Error.CLUSTER_AUTHORIZATION_FAILED
        assert await send(0) == Error.INVALID_TXN_STATE
        for sequence in range(2):
            (added,) = (await add()).results_by_transaction
            assert not added.topic_results[0].results_by_partition[0].partition_error_code
            assert not await send(sequence)
            assert not (
                await client.ask(txn.AddOffsetsToTxnRequest(**who, group_id="g"), 4)
            ).error_code
            one = txn.TxnCommittedPartition(partition_index=0, committed_offset=sequence)
            topics = [txn.TxnCommittedTopic(name="t", partitions=[one])]
            answer = await client.ask(
                txn.TxnOffsetCommitRequest(**who, group_id="g", topics=topics), 5
            )
            assert not answer.topics[0].partitions[0].error_code
            ended = await client.ask(txn.EndTxnRequest(**who, committed=True), 5)
            assert (ended.error_code, ended.producer_id, ended.producer_epoch) == (0, -1, -1)
            await service.runtime.sleep_ms(1_000)
            assert [one.offset for one in (await service.context.groups.stable("g")).values()] == [
                sequence
            ]


@on_virtual_time
async def test_two_phase_commit_is_refused_without_fencing_the_producer():
    async with a_service() as service:
        client = service.connect()
        before = await client.ask(init("id"), 6)
        for field, error in (
            ("enable2_pc", Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
            ("keep_prepared_txn", Error.UNSUPPORTED_VERSION),
        ):
            assert (await client.ask(init("id", **{field: True}), 6)).error_code == error
        assert (await client.ask(init("id"), 5)).producer_epoch == before.producer_epoch + 1


@on_virtual_time
async def test_transactions_are_listed_by_a_pattern_for_the_whole_id():
    async def listed(pattern):
        answer = await client.ask(ListTransactionsRequest(transactional_id_pattern=pattern), 2)
        return answer.error_code or sorted(
            one.transactional_id for one in answer.transaction_states
        )

    async with a_service() as service:
        client = service.connect()
        for name in ("pay-1", "repay-1"):
            await client.ask(init(name))
        assert await listed("pay-.") == ["pay-1"]
        assert await listed("") == await listed(None) == ["pay-1", "repay-1"]
        assert await listed("(") == Error.INVALID_REGULAR_EXPRESSION


@on_virtual_time
async def test_the_listed_resources_are_the_brokers_and_the_visible_topics():
    async def listed(version, *types):
        answer = await connect("lee").ask(ListConfigResourcesRequest(resource_types=types), version)
        found = [(one.resource_type, one.resource_name) for one in answer.config_resources]
        return answer.error_code or found

    async with two_users() as (_, connect, _):
        assert await listed(1) == [(4, "1"), (2, "shared")]
        assert await listed(1, 2, 16) == [(2, "shared")]
        assert await listed(0) == await listed(1, 16) == []
        assert await listed(1, 99) == Error.UNSUPPORTED_VERSION
