"""Clients of ``pymilvus`` that write to one node, search on another, and remember the answers."""

import asyncio
import itertools
import logging
import math
import random
from collections import Counter

import grpc
from pymilvus import DataType, MilvusClient, MilvusException
from tests.kit.rig.run import Failed

ROWS, DIMENSIONS, BATCH = "rows", 16, 5
CALL_S = 15


def vector_of(tag):
    chance = random.Random(tag)
    return [chance.random() for _ in range(DIMENSIONS)]


class Clients:
    """One writer for each node. Every row has a tag of its own, and gets its id from the nodes.

    Attributes:
        given: the tag of each id that was acknowledged.
        deleted: whether the deletion of an id was acknowledged, or only sent.
        progress: counts the successful calls by their name and node.
    """

    def __init__(self, run, nodes):
        logging.getLogger("pymilvus").setLevel(logging.CRITICAL)  # it logs each error at length
        self.run, self.nodes = run, nodes
        self.given, self.deleted, self.progress = {}, {}, Counter()
        self._clients = {node: MilvusClient(node.uri, timeout=run.patience_s) for node in nodes}
        self._tags, self._writers, self._is_stopping = itertools.count(), [], False
        for client in self._clients.values():
            run.stack.callback(client.close)

    def start(self):
        schema = MilvusClient.create_schema(auto_id=True)
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("tag", DataType.INT64)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=DIMENSIONS)
        index = MilvusClient.prepare_index_params()
        index.add_index("vector", "FLAT", metric_type="L2")  # an approximate one may miss a row
        self._clients[self.nodes[0]].create_collection(ROWS, schema=schema, index_params=index)
        self._writers = [self.run.spawn(self._write(node)) for node in self.nodes]

    def idle_since(self, before):
        """Return the calls that have not succeeded since. Raises the error of a writer."""
        for writer in self._writers:
            if writer.done():
                writer.result()
        wanted = itertools.product(("insert", "search"), (node.name for node in self.nodes))
        return [one for one in wanted if self.progress[one] <= before[one]]

    async def _call(self, node, name, *args, **options):
        """Return the answer, or None if the call has failed and may have taken effect."""
        method = getattr(self._clients[node], name)
        try:
            answer = await asyncio.to_thread(method, ROWS, *args, timeout=CALL_S, **options)
        except (MilvusException, grpc.RpcError) as error:
            self.run.say(f"  {name} on {node.name} failed: {' '.join(str(error).split())[:200]}")
            self.run.report.counts[f"{name}: failed"] += 1
            return None
        self.run.report.counts[f"{name}: done"] += 1
        self.progress[name, node.name] += 1
        return True if answer is None else answer

    async def _write(self, node):
        chance = random.Random(self.run.rng.random())
        while not self._is_stopping:
            await asyncio.sleep(chance.uniform(0.1, 0.5))
            if not node.is_serving or (last := await self._insert(node)) is None:
                continue
            await self._find(chance.choice([n for n in self.nodes if n.is_serving] or [node]), last)
            # An engine that counts on from the highest id in its files would give this one again.
            if chance.random() < 0.3:
                self.deleted[last] = False
                self.deleted[last] = await self._call(node, "delete", ids=[last]) is not None
            if chance.random() < 0.1:
                await self._call(node, "flush")

    async def _insert(self, node):
        tags = list(itertools.islice(self._tags, BATCH))
        rows = [{"tag": tag, "vector": vector_of(tag)} for tag in tags]
        if (answer := await self._call(node, "insert", rows)) is None:
            return None
        for number, tag in zip(answer["ids"], tags, strict=True):
            self.run.check(number not in self.given, f"the id {number} is given once", "twice")
            self.given[number] = tag
        return number

    async def _find(self, node, number):
        vector = vector_of(self.given[number])
        hits = await self._call(node, "search", [vector], limit=10, consistency_level="Strong")
        if hits is not None:
            found = [hit["id"] for hit in hits[0]]
            self.run.check(number in found, f"{node.name} finds {number}, not {found}", "stale")

    async def finish(self):
        """Stop writing, and compare all rows of each node with the answers."""
        self._is_stopping = True
        await asyncio.gather(*self._writers)
        tables = [await self._rows_of(node) for node in self.nodes]
        self.run.check(all(table == tables[0] for table in tables), "all nodes have the same rows")
        # pymilvus itself repeats an insert whose connection has broken.
        self.run.report.counts["rows that pymilvus sent twice"] = len(tables[0]) - len(
            set(tables[0].values())
        )
        self.run.report.counts["rows acknowledged"] = len(self.given)

    async def _rows_of(self, node):
        fields = {"output_fields": ["tag", "vector"], "consistency_level": "Strong"}
        if (rows := await self._call(node, "query", "id >= 0", **fields)) is None:
            raise Failed("errors", f"{node.name} does not return its rows")
        table, check = {row["id"]: row["tag"] for row in rows}, self.run.check
        check(len(table) == len(rows), f"{node.name} has each id once", "twice")
        kept = self.given.keys() - self.deleted.keys()
        lost = sorted(number for number in kept if table.get(number) != self.given[number])
        check(not lost, f"{node.name} has the acknowledged rows {lost[:20]}", "lost")
        back = [number for number in table if self.deleted.get(number)]
        check(not back, f"{node.name} lacks the deleted rows {back[:20]}", "lost")
        wrong = [
            row["id"] for row in rows if math.dist(row["vector"], vector_of(row["tag"])) > 1e-5
        ]
        check(not wrong, f"{node.name} has the vectors that were sent for {wrong[:20]}", "lost")
        return table
