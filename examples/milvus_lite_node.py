"""One node of a replicated Milvus Lite. Any node takes any request of pymilvus.

    pip install '.[grpc]' milvus-lite==3.2.2 pymilvus
    python examples/milvus_lite_node.py /tmp/store /tmp/node-1 --port 19531
    python examples/milvus_lite_node.py /tmp/store /tmp/node-2 --port 19532

A request that changes something is appended to a channel, and every node gives it to its own engine
in that order. The node's folder is only a cache: each start rebuilds the engine from the newest
snapshot and the channel. Nodes on several machines need a server's address in place of the store.
"""

# ruff: noqa: E402, SLF001  the version is checked before the engine's internals are used

import argparse
import asyncio
import fcntl
import json
import logging
import os
import re
import shutil
import signal
import sys
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from functools import partial
from importlib.metadata import version
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn

VERSION = "3.2.2"
if (installed := version("milvus-lite")) != VERSION:
    sys.exit(f"milvus-lite {installed} is not supported: pip install milvus-lite=={VERSION}")

import grpc
import milvus_lite.db
from google.protobuf.message_factory import GetMessageClass
from milvus_lite.adapter.grpc import servicer
from milvus_lite.adapter.grpc.errors import to_status_kwargs
from milvus_lite.engine.collection import Collection
from pymilvus.grpc_gen import common_pb2, milvus_pb2, schema_pb2

import woodpecker as wp
from woodpecker.streaming import Channel, ChannelReplica, MessageList, Producer, Standalone

SERVICE = milvus_pb2.DESCRIPTOR.services_by_name["MilvusService"]
# Every other request is refused. A flush is a change, because it decides which rows share a file.
# fmt: off
CHANGES = {
    "Insert", "Upsert", "Delete", "Flush", "CreateCollection", "DropCollection", "AlterCollection",
    "RenameCollection", "TruncateCollection", "LoadCollection", "ReleaseCollection", "CreateIndex",
    "DropIndex", "CreatePartition", "DropPartition", "CreateAlias", "AlterAlias", "DropAlias",
    "CreateDatabase", "AlterDatabase", "DropDatabase",
}
SEARCHES = {"Search", "HybridSearch", "Query"}  # these have a consistency level
GREETINGS = {"Connect", "GetVersion"}  # these need no state
READS = SEARCHES | GREETINGS | {
    "CheckHealth", "HasCollection", "DescribeCollection", "ShowCollections", "DescribeIndex",
    "GetCollectionStatistics", "GetLoadState", "GetLoadingProgress", "GetFlushState", "HasPartition",
    "ShowPartitions", "GetPartitionStatistics", "DescribeAlias", "ListAliases", "ListDatabases",
    "DescribeDatabase", "GetCompactionState", "ManualCompaction",  # the last does nothing
}
# fmt: on
ADDRESS = re.compile(r"[^/]+:\d+|unix:.+")  # anything else names a store
MOST_CHANGE_BYTES = 64 << 20  # a channel's limit, and Milvus's default
STALENESS_S = 2  # of the level Bounded
INDEX_LIMITS = {"M": (2, 2048), "efConstruction": (1, 65536), "nlist": (1, 65536)}


def stop(why: object) -> NoReturn:
    """End at once, so that a state which may differ from the others' is never served or saved."""
    print(f"this node stops; check its disk and memory, and restart it: {why}", file=sys.stderr)
    os._exit(1)


class Watchdog(logging.Handler):
    """Tells this node's failures from invalid requests. The engine catches both, and logs them."""

    FILE_WORK = frozenset({"_trigger_flush", "write_index", "load_index_from_spec"})

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        if error is None:  # all its warnings are about files
            stop(record.getMessage())
        calls = {frame.f_code.co_name for frame, _ in traceback.walk_tb(error.__traceback__)}
        if "validate_timezone_name" in calls or threading.current_thread().name.startswith("read"):
            return  # the first looks for a file that the request names
        if isinstance(error, OSError | MemoryError) or calls & self.FILE_WORK:
            stop(repr(error))
        print(record.getMessage(), file=sys.stderr)


class OrderedCollection(Collection):
    """Flushes and compacts at the same request on every node.

    Which rows share a file shows in BM25's scores, in a query with a limit, and in what a dropped
    partition leaves. Only indexes are still built in the background.
    """

    level: int = common_pb2.Strong  # the default of searches, which the engine does not store
    indexing = ""  # how the name of an index file begins that may be incomplete

    def __init__(self, *args: Any, **options: Any) -> None:
        self.index_lock = threading.Lock()
        super().__init__(*args, **options)

    def _should_flush(self) -> bool:
        # The engine's own rule reads the environment, and file sizes that a restart changes.
        unflushed = self._next_seq - self._manifest.current_seq
        return bool(self._memtable.estimated_memory_bytes >= 128 << 20 or unflushed > 500_000)

    def _schedule_bg_maintenance(self) -> None:
        pass

    def _trigger_flush(self) -> None:
        super()._trigger_flush()
        if any(len(files) >= 4 for files in self._manifest.get_all_data_files().values()):
            self._wait_for_bg()  # a compaction deletes index files
            for partition in self.list_partitions():
                self._compaction_mgr.maybe_compact(partition, self._manifest, self._delta_index)
            self._refresh_segment_cache()
            self._cleanup_orphan_index_files()
        self._bg_executor.submit(self.build_indexes)

    def _build_or_load_segment_index(self, seg: Any, spec: Any) -> None:
        with self.index_lock:
            self.indexing = f"{self._index_dir(seg.partition)}/{Path(seg.file_path).stem}"
            try:
                super()._build_or_load_segment_index(seg, spec)
            finally:
                self.indexing = ""

    def build_indexes(self) -> None:
        try:
            self._ensure_loaded_segments_indexed()
        except Exception:
            logging.getLogger("milvus_lite").exception("cannot index %s", self.name)

    def drop_partition(self, partition_name: str) -> None:
        self._wait_for_bg()
        super().drop_partition(partition_name)

    def describe_memory(self) -> list[Any]:
        """Return what the engine would not find again in its files."""
        counters = self._next_auto_id, self._next_seq, self._memtable._insert_bytes
        deleted = list(self._delta_index._map.items())
        orders = [list(table) for table in self._ordered_tables()]
        return [counters, deleted, orders, self._load_state, self.level]

    def restore_memory(self, memory: list[Any]) -> None:
        counters, deleted, orders, self._load_state, self.level = memory
        self._next_auto_id, self._next_seq, self._memtable._insert_bytes = counters
        self._delta_index._map = dict(deleted)
        for table, keys in zip(self._ordered_tables(), orders, strict=True):
            for key in (tuple(key) if isinstance(key, list) else key for key in keys):
                table[key] = table.pop(key)
        self.build_indexes()

    def _ordered_tables(self) -> list[dict[Any, Any]]:
        return [self._segment_cache, self._manifest._partitions, self._index_specs]

    def check_files(self) -> None:
        """Raise if a file has gone, which the engine would not notice before a restart."""
        folder, manifest = Path(self.data_dir), self._manifest
        (folder / "schema.json").stat()
        for files in manifest.get_all_data_files(), manifest.get_all_delta_files():
            for partition, names in files.items():
                for name in names:
                    (folder / "partitions" / partition / name).stat()
        written = self._recovered_wal_bytes + self._wal.size_bytes
        if self._wal.existing_size_bytes(str(folder / "wal")) != written:
            raise FileNotFoundError(f"a part of {folder / 'wal'} is missing")


class Engine:
    """Milvus Lite as a replica's state. It runs in threads: many reads, or one change."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.timestamp = 2  # of the last change; 1 and 2 stand for the weak levels
        self._turn = asyncio.Lock()
        self._readers = ThreadPoolExecutor(10, "read")
        self._reads: list[Future[Any]] = []
        self._open(None)

    def _open(self, snapshot: Path | None) -> None:
        with suppress(FileNotFoundError):
            shutil.rmtree(self.path)
        self.collections: dict[tuple[str, str], Any] = {}
        if snapshot:
            shutil.copytree(snapshot / "engine", self.path, copy_function=self._link_or_copy)
        self.db = milvus_lite.db.MilvusLite(str(self.path))
        self.servicer, self.collections = servicer.MilvusServicer(self.db), self.db._collections

    def _link_or_copy(self, source: str, target: str) -> None:
        unfinished = filter(None, [one.indexing for one in self.collections.values()])
        if not Path(source).name.startswith(("data_", "delta_")):  # only those never change
            shutil.copyfile(source, target)
        elif not source.startswith(tuple(unfinished)):
            os.link(source, target)

    async def beside_reads[T](self, function: Callable[..., T], *args: Any) -> T:
        async with self._turn:
            future = self._readers.submit(function, *args)
            self._reads = [*(read for read in self._reads if not read.done()), future]
        return await asyncio.wrap_future(future)

    async def alone[T](self, function: Callable[..., T], *args: Any) -> T:
        async with self._turn:
            await asyncio.gather(*map(asyncio.wrap_future, self._reads), return_exceptions=True)
            return await asyncio.to_thread(function, *args)

    def call(self, name: str, request: Any, database: str) -> Any:
        """Give a request to the engine, and return its response."""
        context = SimpleNamespace(invocation_metadata=lambda: [("dbname", database)])
        response = getattr(self.servicer, name)(request, context)
        if not (self.path / "LOCK").exists():  # the engine takes a missing file for an answer
            stop(f"{self.path} has gone")
        if name == "DescribeCollection":
            response.consistency_level = self.level_of(request, database)
        return response

    def level_of(self, request: Any, database: str) -> int:
        """Return the default level of a request's collection, without touching a file."""
        database = request.db_name or database or "default"
        name = request.collection_name
        name = self.db._aliases_by_db.get(database, {}).get(name) or name
        return getattr(self.collections.get((database, name)), "level", common_pb2.Strong)

    def apply(self, messages: MessageList) -> list[Any]:
        return [self._change(message) for message in messages]

    def _change(self, message: wp.Message) -> Any:
        name = message.type or ""
        if "database" not in message.properties or name not in SERVICE.methods_by_name:
            # To raise would stop every node, at every start.
            print(f"skipped, because no node has sent it: {message!r}", file=sys.stderr)
            return None
        database = message.properties["database"].decode()
        request = parse(name, message.payload)
        before = set(self.collections.values())
        response = self.call(name, request, database)
        if name == "RenameCollection" and not response.code:
            self.db.get_collection(request.newName, request.db_name or database)
        for new in set(self.collections.values()) - before:
            new.level = getattr(request, "consistency_level", new.level)
            for old in before - set(self.collections.values()):
                new.level = old.level
                if name == "RenameCollection":  # or the engine might give an id twice
                    new._next_auto_id = max(new._next_auto_id, old._next_auto_id)
        # Milvus's timestamps are milliseconds, followed by a counter of 18 bits.
        self.timestamp = max(self.timestamp + 1, (message.tick or 0) // 1000 << 18)
        if name in ("Insert", "Upsert", "Delete"):
            response.timestamp = self.timestamp
        return response

    def checkpoint(self, folder: Path) -> None:
        """Link the engine's files. Its own log is copied, since only this node would flush."""
        shutil.copytree(self.path, folder / "engine", copy_function=self._link_or_copy)
        try:
            (self.path / "LOCK").stat()
            for collection in self.collections.values():
                collection.check_files()
        except OSError as error:
            stop(error)
        memories = [(*key, one.describe_memory()) for key, one in self.collections.items()]
        (folder / "node.json").write_text(json.dumps([VERSION, self.timestamp, memories]))

    def restore(self, folder: Path) -> None:
        saved_by, timestamp, memories = json.loads((folder / "node.json").read_text())
        if saved_by != VERSION:
            raise ValueError(f"this snapshot needs milvus-lite {saved_by}")
        self.db.close()
        self._open(folder)
        for database, name, memory in memories:
            self.db.get_collection(name, database)
            self.collections[database, name].restore_memory(memory)
        self.timestamp = timestamp


def parse(name: str, payload: bytes) -> Any:
    return GetMessageClass(SERVICE.methods_by_name[name].input_type).FromString(payload)


def check(name: str, request: Any, size_bytes: int) -> None:
    """Refuse what would differ between nodes, or would stop them all once it is in the channel."""
    if name in CHANGES and size_bytes > MOST_CHANGE_BYTES:
        raise ValueError(f"this request has {size_bytes} bytes: send at most 64 MiB at a time")
    if getattr(request, "num_rows", 0) > size_bytes:
        raise ValueError(f"num_rows is {request.num_rows}, but the request has fewer rows")
    # The engine makes paths of these names, and checks only some of them.
    check_name = milvus_lite.db.MilvusLite._validate_filesystem_name
    names = [getattr(request, field, "") for field in ("collection_name", "oldName")]
    for collection in filter(None, [*names, *getattr(request, "collection_names", [])]):
        check_name(collection, "collection")
    if name == "CreatePartition":
        check_name(request.partition_name, "partition")
        if request.partition_name == "_all":
            raise ValueError("Milvus Lite reserves the partition name '_all': choose another")
    elif name == "CreateIndex":
        check_index(request)
    elif name == "CreateCollection":
        check_schema(schema_pb2.CollectionSchema.FromString(request.schema))


def check_index(request: Any) -> None:
    if re.search("[/\0]", request.field_name) or len(request.field_name.encode()) > 180:
        raise ValueError("the name of an indexed field can have 180 bytes, and no slash")
    index = servicer.kv_pairs_to_index_params_dict(request.extra_params)
    json.dumps(index, ensure_ascii=False).encode()  # as the engine will store it
    for key, (least, most) in INDEX_LIMITS.items():
        if not least <= int((index.get("params") or {}).get(key, least)) <= most:
            raise ValueError(f"the index parameter {key} must be from {least} to {most}")


def check_schema(sent: Any) -> None:
    if any(function.type == schema_pb2.TextEmbedding for function in sent.functions):
        raise ValueError("TEXTEMBEDDING would give each node other vectors: embed in the client")
    for field in servicer.milvus_to_milvus_lite_schema(sent).fields:
        json.dumps([field.analyzer_params, field.default_value], ensure_ascii=False).encode()
        if "jieba" in str(field.analyzer_params):
            raise ValueError("jieba's dictionary may differ between nodes: use 'standard'")
        if (field.dim or 0) > 32768:
            raise ValueError(f"{field.name} has {field.dim} dimensions: use at most 32768")


class Node:
    """Answers Milvus's requests."""

    def __init__(self, engine: Engine, replica: ChannelReplica, channel: Channel) -> None:
        self.engine, self.replica, self.channel = engine, replica, channel
        self.producers: list[Producer] = []  # the idle ones

    async def answer(self, name: str, payload: bytes, context: Any) -> bytes:
        if name not in CHANGES and name not in READS:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, f"Milvus Lite has no {name}")
        database = dict(context.invocation_metadata()).get("dbname", "")
        try:
            request = parse(name, payload)
            check(name, request, len(payload))
            if name in READS:
                response = await self.read(name, request, database)
            else:
                response = await self.change(name, payload, database)
        except Exception as error:  # noqa: BLE001
            # After an error of gRPC, pymilvus would repeat a change that may have been written.
            status = common_pb2.Status(**to_status_kwargs(error))
            if isinstance(error, wp.OutcomeUnknown):
                status.reason = f"the outcome is unknown, so check before you repeat it: {error}"
            kind: Any = GetMessageClass(SERVICE.methods_by_name[name].output_type)
            response = status if kind is common_pb2.Status else kind(status=status)
        return bytes(response.SerializeToString())

    async def change(self, name: str, payload: bytes, database: str) -> Any:
        # One key keeps all changes in one order, even if the channel gets more partitions.
        message = wp.Message(payload, key="all", type=name, properties={"database": database})
        # A failed write can end its producer, so no other request shares or reuses that one.
        producer = self.producers.pop() if self.producers else await self.channel.producer().open()
        async with AsyncExitStack() as unless_written:
            unless_written.push_async_exit(producer)
            response = await self.replica.execute(producer, message)
            unless_written.pop_all()
        self.producers.append(producer)
        return response

    async def read(self, name: str, request: Any, database: str) -> Any:
        call = partial(self.engine.beside_reads, self.engine.call, name, request, database)
        if name in GREETINGS:
            return await call()
        # A client passes the timestamp of its last write, which is all that Session needs.
        if name in SEARCHES and 0 < request.guarantee_timestamp <= self.engine.timestamp:
            level = request.consistency_level
            if request.use_default_consistency:
                level = self.engine.level_of(request, database)
            if level == common_pb2.Bounded:
                await self.replica.catch_up(max_age_s=STALENESS_S)
            # An error may be stale: another node may just have created or loaded the collection.
            if level != common_pb2.Strong and not (response := await call()).status.code:
                return response
        await self.replica.catch_up()
        return await call()


async def serve(args: argparse.Namespace, folder: Path) -> None:
    """Catch up with the channel, and then serve until a signal comes or the replica fails."""
    engine = Engine(folder / "engine")
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        if ADDRESS.fullmatch(args.target):
            tls = {key: os.environ.get(f"WOODPECKER_TLS_{key}") for key in ("CA", "CERT", "KEY")}
            opening = wp.streaming.connect(
                args.target, tls_ca=tls["CA"], tls_cert=tls["CERT"], tls_key=tls["KEY"]
            )
        else:
            opening = (await enter(Standalone(await enter(wp.connect(args.target))))).connect()
        channel = await (await enter(opening)).create_channel(args.channel, exist_ok=True)
        replica = await enter(
            channel.replica(
                partial(engine.alone, engine.apply),
                name="milvus-lite",
                resume=None,
                checkpoint=partial(engine.beside_reads, engine.checkpoint),
                restore=partial(engine.alone, engine.restore),
                folder=folder / "snapshots",
                snapshot_every=args.snapshot_every,
                snapshot_every_s=args.snapshot_every_s,
                trim=True,
            )
        )
        node = Node(engine, replica, channel)
        handlers: dict[str, Any] = {
            name: grpc.unary_unary_rpc_method_handler(partial(node.answer, name))
            for name in SERVICE.methods_by_name
        }
        server = grpc.aio.server(
            handlers=[grpc.method_handlers_generic_handler(SERVICE.full_name, handlers)],
            options=[("grpc.max_receive_message_length", 256 << 20), ("grpc.so_reuseport", 0)],
            maximum_concurrent_rpcs=1000,
        )
        port = server.add_insecure_port(f"{args.host}:{args.port}")
        await server.start()
        stack.push_async_callback(server.stop, 5)
        print(f"serving on http://{args.host}:{port}", flush=True)
        await replica.wait_finished()


def check_arguments(folder: Path, target: str) -> None:
    """Refuse a mistyped store, and a folder with more than a cache, since that may be deleted."""
    if re.match(r"[^/]+:\d+/", target) and not ADDRESS.fullmatch(target):
        sys.exit(f"{target} is ambiguous: write s3://bucket/prefix, host:port or ./directory")
    if "://" not in (path := target.removeprefix("file://")) and not ADDRESS.fullmatch(target):
        store = Path(path).expanduser().resolve()
        if store.is_relative_to(folder) or folder.is_relative_to(store):
            sys.exit(f"the store and {folder} must be apart: choose a folder beside the store")
    names = {path.name for path in folder.glob("*")} - {"lost+found"}
    if names and "node.lock" not in names:
        sys.exit(f"{folder} is not empty, and is no node's folder: choose an empty or new one")


def main() -> None:
    """Run a node."""
    parser = argparse.ArgumentParser(description="One node of a replicated Milvus Lite.")
    parser.add_argument("target", metavar="STORE_OR_ADDRESS")
    parser.add_argument("folder", metavar="FOLDER", type=Path, help="an empty one for each node")
    parser.add_argument("--port", type=int, default=19530)
    parser.add_argument("--host", default="127.0.0.1", help="the port has no TLS and no login")
    parser.add_argument("--channel", default="milvus")
    parser.add_argument("--snapshot-every", type=int, default=10_000, metavar="CHANGES")
    parser.add_argument("--snapshot-every-s", type=float, default=300, metavar="SECONDS")
    args = parser.parse_args()
    bytes(30 << 20)  # once it has freed so much, glibc keeps a search's memory for the next one
    milvus_lite.db.Collection = OrderedCollection
    logging.getLogger("milvus_lite").addHandler(Watchdog(logging.WARNING))
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a script's "&" ignores it
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    check_arguments(args.folder.resolve(), args.target)
    args.folder.mkdir(parents=True, exist_ok=True)
    with (args.folder / "node.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"another node uses {args.folder}: give each its own folder")
        with suppress(KeyboardInterrupt):
            asyncio.run(serve(args, args.folder.resolve()))


if __name__ == "__main__":
    main()
