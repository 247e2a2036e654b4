"""The console shows and filters a batch of a million records."""

import pytest
from benchmarks.memory.loads import connect
from tests.integration.console.console_kit import api
from tests.integration.streaming_kit import up
from tests.unit.kafka.batch_kit import dense
from tests.unit.kafka.service_kit import produce_request

import woodpecker as wp
from woodpecker.base.host.ports import free_port

COUNT = 1_000_000


# A page has 8 seconds, which can be too little for this batch on a busy machine.
@pytest.mark.alone
@pytest.mark.slow
async def test_every_kind_of_page_shows_a_million_records(tmp_path):
    async def read(query):

        page = await api(service, f"/channels/t/messages?limit=2&{query}")
        return page, [one["offset"] for one in page["messages"]]

    service = up(tmp_path)
    service.kafka_port = free_port()
    service.argv += ["--kafka", f"127.0.0.1:{service.kafka_port}"]
    try:
        await service.start()
        async with wp.streaming.connect(service.address) as client, connect(service) as wire:
            await client.create_channel("t")
            answer = await wire.ask(produce_request("t", dense(COUNT)))
            assert not answer.responses[0].partition_responses[0].error_code
        for query, step in (("", 1), ("key=99", 100)):
            newest, offsets = await read(query)
            assert offsets == [COUNT - 1 - step, COUNT - 1]
            _, older = await read(f"{query}&before={newest['older']}")
            assert older == [one - 2 * step for one in offsets]
            assert (await read(f"{query}&from=earliest"))[1] == [step - 1, 2 * step - 1]
        assert not (await read("key=absent"))[1]
        for query in ("key=absent", "text=absent"):
            start = "earliest"
            for _ in range(2):
                page, offsets = await read(f"{query}&from={start}")
                assert not offsets
                assert page["is_end"] or page["next"] != start
                start = page["next"]
    finally:
        service.cleanup()
