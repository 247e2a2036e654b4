"""examples/milvus_lite_node.py answers as plain Milvus Lite does, on three real nodes."""

import itertools
import random
import resource
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import grpc
import pytest
from milvus_lite.adapter.grpc.server import start_server_in_thread
from milvus_lite.adapter.grpc.servicer import MilvusServicer
from pymilvus import DataType, Function, FunctionType, MilvusClient, MilvusException
from pymilvus.grpc_gen import common_pb2, milvus_pb2, milvus_pb2_grpc
from tests import processes
from tests.kit.milvus_nodes import EXAMPLE, MilvusNode

import woodpecker as wp

SNAPSHOT_EVERY = 20
WORDS = ["oak", "elm", "ash", "fir", "yew", "pine"]
STRONG = {"consistency_level": "Strong"}


class Cluster:
    def __init__(self, store, nodes):
        self.store, self.nodes = store, nodes

    def kept_messages(self):
        with (
            wp.blocking.connect(self.store) as store,
            wp.blocking.streaming.Standalone(store) as service,
            service.connect() as client,
        ):
            return sum(channel.messages for channel in client.describe_channels())

    def restart_from_a_snapshot(self, client):
        """One node loses its folder, and one keeps a stale one, while the channel is trimmed."""
        _, emptied, stale = self.nodes
        emptied.kill()
        stale.kill()
        shutil.rmtree(emptied.folder)
        # Once the channel keeps fewer messages than were sent, it has none that those two saw.
        for sent in itertools.count(SNAPSHOT_EVERY, SNAPSHOT_EVERY):
            for _ in range(SNAPSHOT_EVERY):
                client.drop_alias("none")
            if self.kept_messages() < sent:
                break
            time.sleep(0.2)
        for step in MilvusNode.start, MilvusNode.wait_until_serving:
            step(emptied)
            step(stale)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    top = tmp_path_factory.mktemp("milvus")
    store, options = str(top / "store"), ("--snapshot-every", str(SNAPSHOT_EVERY))
    with ExitStack() as stack:
        nodes = [stack.enter_context(MilvusNode(store, top / name, *options)) for name in "abc"]
        for node in nodes:
            node.wait_until_serving()
        yield Cluster(store, nodes)


@pytest.fixture
def connect():
    with ExitStack() as stack:
        yield lambda uri, **options: stack.enter_context(closing(MilvusClient(uri, **options)))


@pytest.fixture
def clients(cluster, connect):
    """A client of each node. The test's collections are dropped afterwards."""
    clients = [connect(node.uri) for node in cluster.nodes]
    yield clients
    for name in clients[0].list_collections():
        clients[0].drop_collection(name)


def schema_of(name):
    """The collection "auto" has automatic ids and BM25, and the others have dynamic fields."""
    is_auto = name == "auto"
    schema = MilvusClient.create_schema(auto_id=is_auto, enable_dynamic_field=not is_auto)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=4)
    schema.add_field("size", DataType.INT64)
    schema.add_field("text", DataType.VARCHAR, max_length=20, enable_analyzer=True)
    if is_auto:
        schema.add_field("words", DataType.SPARSE_FLOAT_VECTOR)
        schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["words"]))
    return schema


def index_of(field, kind, **options):
    index = MilvusClient.prepare_index_params()
    index.add_index(field, kind, **options)
    return index


def random_call(chance):
    """Returns a method of MilvusClient with its arguments. Many of the calls are invalid."""
    name = chance.choices(["a", "b", "auto", "alias"], [4, 1, 4, 1])[0]
    other, partition = chance.choice(["a", "b"]), chance.choice(["p", "q"])
    into = chance.choice([{}, {}, {}, {"partition_name": partition}])
    among = {"partition_names": chance.choice([None, None, None, ["_default"], [partition]])}
    where = chance.choice(["size < 3", "size in [4, 7]", 'text like "oak%"', "id > 20", "size <"])
    ids = chance.sample(range(30), chance.randint(1, 6))
    rows = [
        {
            "vector": [chance.random() for _ in range(4)],
            "size": chance.randrange(10),
            "text": " ".join(chance.choices(WORDS, k=9 if chance.random() < 0.03 else 3)),
        }
        | ({} if name == "auto" else {"id": key, "colour": chance.choice(WORDS)})
        for key in ids
    ]
    index = chance.choice(
        [
            index_of("vector", "FLAT", metric_type="L2"),
            index_of("size", "INVERTED"),
            index_of("nothing", "FLAT", metric_type="L2"),
        ]
    )
    near = {"data": [rows[0]["vector"]], "anns_field": "vector", "limit": 5, **among, **STRONG}
    by_words = {"data": [rows[0]["text"]], "anns_field": "words", "limit": 2000, **STRONG}
    new = "auto" if name == "auto" else other
    calls = [
        (5, "create_collection", [new], {"schema": schema_of(new), **STRONG}),
        (0.4, "drop_collection", [name], {}),
        (0.4, "truncate_collection", [name], {}),
        (1, "rename_collection", chance.sample(["a", "b"], 2), {}),
        (1, "alter_collection_properties", [name, {"owner": chance.choice(WORDS)}], {}),
        (3, "create_partition", [name, partition], {}),
        (1, "drop_partition", [name, partition], {}),
        (2, chance.choice(["create_alias", "alter_alias"]), [other, "alias"], {}),
        (0.3, "drop_alias", ["alias"], {}),
        (2, "create_index", [name, index], {}),
        (1, "drop_index", [name, chance.choice(["vector_idx", "size_idx"])], {}),
        (3, "load_collection", [name], {}),
        (1, "release_collection", [name], {}),
        (16, "insert", [name, rows], into),
        (5, "upsert", [other, [{**row, "id": key} for key, row in zip(ids, rows, strict=True)]], into),
        (3, "delete", [name], {"ids": ids, **into}),
        (3, "delete", [name], {"filter": where, **into}),
        (7, "flush", [name], {}),
        (4, "query", [name, where, ["*"]], among | STRONG),
        (2, "get", [name, ids], STRONG),
        (4, "search", [name], near | {"filter": chance.choice(["", where])}),
        (2, "search", ["auto"], by_words),
        (1, chance.choice(["list_partitions", "list_aliases", "list_indexes"]), [name], {}),
        (1, chance.choice(["describe_collection", "get_load_state"]), [name], {}),
    ]  # fmt: skip
    return chance.choices(calls, [call[0] for call in calls])[0][1:]


def whole_state():
    yield "list_collections", [], {}
    for name in "a", "b", "auto":
        for method in "describe_collection", "get_load_state", "list_indexes", "list_partitions":
            yield method, [name], {}
        yield "get_collection_stats", [name], {}
        yield "query", [name, "id >= 0", ["*"]], STRONG


def answer(client, method, args, options):
    try:
        result = getattr(client, method)(*args, **options)
    except MilvusException as error:
        return "error", error.code, error.message
    if method == "search":
        return [{"id": hit["id"], "distance": hit["distance"]} for hit in result[0]]
    if method in ("query", "get"):
        return [dict(row) for row in result]
    if method in ("insert", "upsert"):
        return tuple(result["ids"])
    return result


def is_change(method):
    return not method.startswith(("query", "get", "search", "list", "describe"))


@pytest.mark.parametrize(
    ("seed", "length"),
    [(0, 200), *(pytest.param(seed, 1000, marks=pytest.mark.slow) for seed in (1, 2, 3))],
)
def test_a_random_history_gets_the_answers_of_plain_milvus_lite(
    cluster, connect, tmp_path, seed, length
):
    chance, database, outcomes = random.Random(seed), f"history{seed}", set()
    server, db, port = start_server_in_thread(str(tmp_path / "plain"))
    uris = [f"http://127.0.0.1:{port}", *(node.uri for node in cluster.nodes)]

    def compare(method, args, options):
        expected = answer(plain, method, args, options)
        for collection in list(db._collections.values()):
            collection._wait_for_bg()  # or its answers would depend on when it compacts
        for node in [chance.choice(nodes)] if is_change(method) else nodes:
            assert answer(node, method, args, options) == expected, (method, args, options)
        outcomes.add((method, isinstance(expected, tuple) and expected[0] == "error"))

    try:
        for uri in uris[:2]:
            connect(uri).create_database(database)
        plain, *nodes = (connect(uri, db_name=database) for uri in uris)
        for _ in range(length // 2):
            compare(*random_call(chance))
        cluster.restart_from_a_snapshot(nodes[0])
        for call in (*whole_state(), *(random_call(chance) for _ in range(length // 2))):
            compare(*call)
        for call in whole_state():
            compare(*call)
    finally:
        server.stop(0).wait()
        db.close()
    assert outcomes >= set(
        itertools.product(["insert", "delete", "query", "search"], [False, True])
    )


def row(**fields):
    return {"vector": [1.0, 2.0, 3.0, 4.0], "size": 1, "text": "oak", **fields}


def test_no_id_is_given_twice_after_a_failed_insert_and_a_rename(clients):
    """Plain Milvus Lite counts from the number of rows again, and overwrites one."""
    first, second, third = clients
    first.create_collection("auto", schema=schema_of("auto"))
    with pytest.raises(MilvusException, match="max_length"):
        first.insert("auto", [row(text="too long" * 9)])
    ids = list(second.insert("auto", [row(), row()])["ids"])
    second.rename_collection("auto", "renamed")
    ids += third.insert("renamed", [row()])["ids"]
    assert len(set(ids)) == first.get_collection_stats("renamed")["row_count"] == 3


def test_each_level_waits_for_what_it_promises(cluster, clients):
    first, second, _ = clients
    first.create_collection("a", schema=schema_of("a"), consistency_level="Session")
    first.truncate_collection("a")
    assert second.describe_collection("a")["consistency_level"] == common_pb2.Session
    with ExitStack() as stack:
        writer, reader = (
            milvus_pb2_grpc.MilvusServiceStub(
                stack.enter_context(grpc.insecure_channel(f"127.0.0.1:{node.port}"))
            )
            for node in cluster.nodes[:2]
        )

        def count(**level):
            query = milvus_pb2.QueryRequest(
                collection_name="a", output_fields=["count(*)"], **level
            )
            return reader.Query(query).fields_data[0].scalars.long_data.data[0]

        first.insert("a", [row(id=key) for key in range(20)])
        for key in range(0, 20, 2):
            # As behind a load balancer, the client takes its timestamp to another node.
            delete = milvus_pb2.DeleteRequest(collection_name="a", expr=f"id == {key}")
            written = writer.Delete(delete).timestamp
            assert written > 2
            assert count(use_default_consistency=True, guarantee_timestamp=written) == 19 - key
            first.delete("a", [key + 1])
            assert count(consistency_level=common_pb2.Strong) == 18 - key
    for level in "Bounded", "Eventually":  # a new collection is never missing
        first.create_collection(level, 4)
        assert not second.query(level, "id > 0", consistency_level=level)


def test_requests_that_would_harm_the_nodes_are_refused(cluster, clients):
    client = clients[0]
    client.create_collection("a", schema=schema_of("a"))
    embedded, jieba = schema_of("a"), schema_of("a")
    embedded.add_function(Function("f", FunctionType.TEXTEMBEDDING, ["text"], ["vector"]))
    jieba.add_field("more", DataType.VARCHAR, max_length=9, analyzer_params={"tokenizer": "jieba"})
    # As the class Collection sends it. MilvusClient puts M where the engine ignores it.
    no_links = {"index_type": "HNSW", "metric_type": "L2", "params": {"M": 1}}
    too_much = [row(id=key, more="x" * 60_000) for key in range(1200)]
    for why, call in {
        "TEXTEMBEDDING": lambda: client.create_collection("b", schema=embedded),
        "jieba": lambda: client.create_collection("b", schema=jieba),
        "32768": lambda: client.create_collection("b", 40_000),
        "invalid partition name": lambda: client.create_partition("a", "x/y"),
        "too long": lambda: client.create_partition("a", "x" * 300),
        "_all": lambda: client.create_partition("a", "_all"),
        "invalid collection name": lambda: client.flush("./a"),
        "M must be": lambda: client._get_connection().create_index("a", "vector", no_links),
        "Europe": lambda: client.alter_collection_properties("a", {"timezone": "Europe"}),
        "at most 64 MiB": lambda: client.insert("a", too_much),
    }.items():
        with pytest.raises(MilvusException, match=why):
            call()
    with pytest.raises(grpc.RpcError, match="has no LoadPartitions"):
        client.load_partitions("a", ["_default"])
    assert [client.list_collections() for client in clients] == [["a"]] * 3


@pytest.mark.slow
def test_large_inserts_at_once_and_the_flush_that_they_cause(cluster, clients):
    clients[0].create_collection("a", schema=schema_of("a"))
    batches = [[row(id=n * 1000 + key, more="x" * 60_000) for key in range(100)] for n in range(12)]
    batches.append([row(id=-key, more="x" * 60_000) for key in range(1, 1101)])
    with ThreadPoolExecutor(len(batches)) as pool:
        list(pool.map(lambda rows: clients[0].insert("a", rows), batches))
    assert [client.get_collection_stats("a")["row_count"] for client in clients] == [2300] * 3
    files = [
        [path.name for path in n.folder.glob("engine/collections/a/**/*.parquet")]
        for n in cluster.nodes
    ]
    assert files[0] == files[1] == files[2] != []


@pytest.mark.parametrize("fault", ["full", pytest.param("deleted", marks=pytest.mark.slow)])
def test_a_node_whose_disk_fails_stops_and_the_others_go_on(cluster, clients, fault):
    client, node = clients[0], cluster.nodes[2]
    client.create_collection("a", schema=schema_of("a"))
    assert clients[2].has_collection("a")
    if fault == "full":
        resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
    else:
        shutil.rmtree(node.folder / "engine")
    client.insert("a", [row(id=key, more="x" * 60_000) for key in range(20)])
    assert node.process.wait() == 1
    assert "this node stops" in node.errors.read_text().splitlines()[-1]
    node.kill()
    node.start()
    node.wait_until_serving()
    assert [client.get_collection_stats("a")["row_count"] for client in clients] == [20] * 3


def test_messages_of_other_programs_are_skipped(tmp_path, connect):
    store = str(tmp_path / "store")
    with MilvusNode(store, tmp_path / "node") as node:
        node.wait_until_serving()
        client = connect(node.uri)
        client.create_collection("a", 4)
        with (
            wp.blocking.connect(store) as opened,
            wp.blocking.streaming.Standalone(opened) as service,
            service.connect() as other,
            other.create_channel("milvus", exist_ok=True).producer() as producer,
        ):
            producer.send(b"paid")
            producer.send(wp.Message(b"paid", type="Insert"))
            producer.send(wp.Message(b"paid", type="Order", properties={"database": "shop"}))
        client.insert("a", [row(id=1)])
        assert client.get_collection_stats("a")["row_count"] == 1
        assert node.errors.read_text().count("skipped") == 3


@pytest.mark.parametrize(
    ("store", "folder", "why"),
    [
        ("store", "mine", "is not empty"),
        ("new/store", "new", "must be apart"),
        pytest.param("new", "new/node", "must be apart", marks=pytest.mark.slow),
        pytest.param("file://{}/new", "new", "must be apart", marks=pytest.mark.slow),
    ],
)
def test_a_folder_with_more_than_a_cache_is_refused_untouched(tmp_path, store, folder, why):
    top = tmp_path / "top"
    (top / "mine/engine").mkdir(parents=True)
    (top / "mine/engine/main.c").touch()
    before = set(top.rglob("*"))
    target = store.format(top) if "://" in store else top / store
    node = MilvusNode(target, top / folder)
    node.errors = tmp_path / "errors"
    with node:
        assert node.process.stdout.readline() == b""
        assert node.process.wait() == 1
    assert why in node.errors.read_text()
    assert set(top.rglob("*")) == before


def test_another_version_of_milvus_lite_is_refused(tmp_path):
    (tmp_path / "milvus_lite-9.0.dist-info").mkdir()
    (tmp_path / "milvus_lite-9.0.dist-info/METADATA").write_text(
        "Name: milvus-lite\nVersion: 9.0\n"
    )
    env = processes.clean_env(PYTHONPATH=str(tmp_path))
    done = subprocess.run([sys.executable, EXAMPLE], env=env, capture_output=True, check=False)
    assert done.returncode == 1 and b"milvus-lite 9.0 is not supported" in done.stderr


def test_every_request_of_the_engine_is_a_change_or_a_read():
    from examples.milvus_lite_node import CHANGES, READS, SERVICE

    known = SERVICE.methods_by_name.keys() & vars(MilvusServicer).keys()
    assert known - {"LoadPartitions", "ReleasePartitions"} == CHANGES | READS
    assert not CHANGES & READS


def test_a_url_without_its_scheme_does_not_become_a_directory(tmp_path):
    from examples.milvus_lite_node import check_arguments

    with pytest.raises(SystemExit, match="write s3://"):
        check_arguments(tmp_path, "localhost:9000/bucket")
    for target in "./localhost:9000/bucket", "s3://bucket/search", "a:7300,b:7300", "unix:/a/b":
        check_arguments(tmp_path, target)
