"""The status tells of misfits and of stopped sinks, and a REST catalog's gateway stops none."""

import asyncio
import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.table import CommitTableRequest
from tests.integration.iceberg.sink_kit import TABLE

import woodpecker as wp
from woodpecker.cli.channel import iceberg
from woodpecker.tables.iceberg import reporter, rest, sink


async def status(shop):
    return await iceberg.sinks_of(shop.channel, 1.0)


async def check(shop):
    iceberg.check_sinks(await status(shop), ["orders"], 900)


async def test_misfits_are_counted_and_a_rising_share_fails_the_check(shop):
    await shop.send_numbers(200)
    await shop.send(b"{")
    await shop.copy()
    await check(shop)
    await shop.send_numbers(90)
    await shop.send(*[b"{"] * 10)
    await shop.copy()
    with pytest.raises(wp.Conflict, match=r"10\.0% of the newest rows.*0\.5% before"):
        await check(shop)
    await shop.send_numbers(100)
    await shop.copy()
    await check(shop)
    [found] = await status(shop)
    assert (found["rows"], found["misfits"], found["state"]) == (401, 11, "done")


async def test_a_sink_that_was_interrupted_fails_the_check_without_new_messages(shop):
    await shop.send_numbers(1)
    async with shop.copying() as task:
        await shop.caught_up(task)
        await check(shop)
    with pytest.raises(wp.Conflict, match="has stopped: it was interrupted"):
        await check(shop)


async def test_the_status_has_the_error_that_stopped_a_sink(shop):
    await shop.send_numbers(1)
    await shop.copy()
    with pytest.raises(wp.InvalidRequest):
        await shop.copy(payload="text")
    await check(shop)
    await shop.send_numbers(1)
    await shop.channel.trim("latest", force=True)
    with pytest.raises(wp.OutOfRange):
        await shop.copy()
    assert "gap of the kind trim" in (await status(shop))[0]["reason"]


async def test_a_running_sink_corrects_the_report_of_one_that_has_ended(shop, monkeypatch):
    monkeypatch.setattr(reporter, "LOOK_MS", 20.0)
    await shop.send_numbers(1)
    async with shop.copying() as task:
        await shop.caught_up(task)
        await shop.copy()
        async with asyncio.timeout(60):
            while (await status(shop))[0]["state"] != "running":
                await asyncio.sleep(0.02)
        assert (await status(shop))[0]["rows"] == 1


async def test_the_old_subscription_is_named_if_the_table_is_replaced_under_a_sink(shop, caplog):
    await shop.send_numbers(1)
    async with shop.copying() as task:
        await shop.caught_up(task)
        await shop.wait_for(lambda: not shop.files("*.txt"))
        old, [name] = shop.table, await shop.subscriptions()
        shop.catalog.drop_table(TABLE)
        shop.catalog.create_table(TABLE, old.schema(), partition_spec=old.spec())
        await shop.send_numbers(1)
        await shop.wait_for(lambda: task.done() or len(shop.table.scan().to_arrow()) == 2)
        advice = f"woodpecker subscription delete orders {name}"
        with pytest.raises(wp.Conflict, match=f"another table.*{advice}"):
            await check(shop)
    assert advice in caplog.text


class Gateway(BaseHTTPRequestHandler):
    """Serves one table of the SQL catalog. The server's ``troubles`` are answered first."""

    def do_GET(self):
        server = self.server
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        trouble = server.troubles.pop() if server.troubles else ()
        if trouble is None:
            # This returns when the client gives up.
            self.rfile.read()
            server.hangups += 1
            return
        status, answer = trouble or (200, json.dumps(self._answer(body)).encode())
        self.send_response(status)
        self.end_headers()
        self.wfile.write(answer)

    do_POST = do_GET  # noqa: N815  the name that the base class calls

    def _answer(self, body):
        catalog = self.server.catalog
        if "config" in self.path:
            return {"defaults": {}, "overrides": {}}
        table = catalog.load_table(TABLE)
        if body:
            request = CommitTableRequest.model_validate_json(body)
            table = catalog.commit_table(table, request.requirements, request.updates)
        metadata = json.loads(table.metadata.model_dump_json())
        return {"metadata-location": table.metadata_location, "metadata": metadata}

    def log_message(self, *_):
        pass


@contextmanager
def gateway(catalog):
    with ThreadingHTTPServer(("127.0.0.1", 0), Gateway) as server:
        server.catalog, server.troubles, server.hangups = catalog, [], 0
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.parametrize("is_named", [True, False])
async def test_a_running_sink_waits_out_a_gateway_and_a_silent_catalog(shop, monkeypatch, is_named):
    monkeypatch.setattr(rest, "TIMEOUT_S", 2.0)
    monkeypatch.setattr(sink, "COMMIT_TRIES", 2)
    await shop.copy()
    with gateway(shop.catalog) as server:
        uri = f"http://127.0.0.1:{server.server_port}"
        monkeypatch.setattr(
            "pyiceberg.catalog._ENV_CONFIG.config", {"catalog": {"a": {"uri": uri}}}
        )
        await shop.send_numbers(1)
        async with shop.copying(catalog="a" if is_named else RestCatalog("a", uri=uri)) as task:
            await shop.caught_up(task)
            server.troubles = [
                (200, b'{"status": "back soon"}'),
                (404, b'{"error": "Not Found"}'),
                None,
                (200, b"<html>Back soon</html>"),
                (404, b"404 page not found"),
            ]
            await shop.send_numbers(1)
            await shop.caught_up(task)
            assert not task.done()
    assert (server.troubles, server.hangups) == ([], 1)
    shop.assert_complete()
