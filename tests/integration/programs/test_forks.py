"""Forked workers work with clients of their own, though the process that forked them uses the same libraries."""

import subprocess
import sys
import textwrap

import pytest
import pytest_asyncio
from tests.integration.cluster_kit import dev_cluster
from tests.processes import clean_env
from tests.tiers import first_in_ci

from woodpecker.base.host.programs import HOW_TO_GET_ETCD, HOW_TO_GET_S3, find_etcd, find_weed

# Two workers, as gunicorn and Celery start them: the parent's clients are open, and go on after the fork.
PREFORK = """
    import gc, os, signal, sys
    import woodpecker as wp

    store, metadata, service = sys.argv[1:]

    def connect():
        global client, streaming  # a worker puts its own in place of the parent's
        client = wp.blocking.connect(store, metadata=metadata).open()
        streaming = wp.blocking.streaming.connect(service).open()

    def work(name):
        with client.create_log(name, exist_ok=True).open_writer() as writer:
            writer.append(name.encode())
        with streaming.create_channel(name, exist_ok=True).producer() as producer:
            producer.send(name.encode())

    gc.disable()  # so that the workers inherit the garbage of the first clients
    connect()
    work("first")
    client.close()
    streaming.close()
    connect()
    work("parent")
    workers = []
    for number in range(2):
        if not (pid := os.fork()):
            signal.alarm(60)  # instead of a hang
            connect()
            gc.collect()  # what is left of the parent's clients
            work(f"worker-{number}")
            client.close()
            streaming.close()
            sys.exit()
        workers.append(pid)
    work("meanwhile")
    assert [os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) for pid in workers] == [0, 0]
    work("after")
    print(sorted(name for name in client.list_logs() if not name.startswith("stream.")))
"""
POOL = """
    import multiprocessing, sys
    import woodpecker as wp

    def reach(number):
        try:
            wp.blocking.connect(
                "s3://b/p", endpoint="http://127.0.0.1:9", region="x", access_key_id="a", secret_access_key="b"
            ).open()
        except wp.Unavailable:
            return number  # nobody is there, but it was tried

    reach(0)
    with multiprocessing.get_context("fork").Pool(2) as pool:
        assert pool.map(reach, range(4)) == [0, 1, 2, 3]
"""
# Freeing an object of gRPC or obstore takes locks of the library's threads, which a child does not have. That aborts
# or hangs the child only rarely, so this checks that the child does not free them.
INHERITED = """
    import gc, os, sys, weakref
    import woodpecker as wp

    store, metadata, service = sys.argv[1:]

    class Own:
        def __del__(self, write=os.write):
            write(1, b"finalized")

    def objects():
        aio, stores = sys.modules["grpc"].aio, sys.modules["obstore.store"]
        return {
            kind: [weakref.ref(one) for one in gc.get_objects() if isinstance(one, kind)]
            for kind in (aio.Call, aio.Channel, stores.S3Store)
        }

    gc.disable()
    with wp.blocking.connect(store, metadata=metadata) as client:
        client.list_logs()
    with wp.blocking.streaming.connect(service) as streaming:
        with streaming.create_channel("inherited").producer() as producer:
            producer.send(b"one")
        held = [ref() for refs in objects().values() for ref in refs]
    before = objects()
    if not (pid := os.fork()):
        del client, streaming, producer, held
        gc.collect()
        freed = [kind for kind, refs in before.items() if any(ref() is None for ref in refs)]
        assert all(before.values()) and not freed, freed
        own = Own()  # as a file that the child leaves open
        sys.exit()
    assert os.waitpid(pid, 0)[1] == 0
"""
# The parent knows of channels alone, so the child is the first to import etcd's client.
GENERATIONS = """
    import os, signal, sys
    from concurrent.futures import ThreadPoolExecutor
    import woodpecker as wp

    store, metadata, service, threads = sys.argv[1:]

    def channels():
        with wp.blocking.streaming.connect(service) as streaming:
            streaming.list_channels()

    def logs():
        with wp.blocking.connect(store, metadata=metadata) as client:
            client.list_logs()

    channels()
    for generation in range(3):
        if pid := os.fork():
            sys.exit(os.waitpid(pid, 0)[1] != 0)
        signal.alarm(40)  # instead of a hang
        with ThreadPoolExecutor(int(threads)) as pool:
            list(pool.map(lambda work: work(), [channels, logs, channels, logs]))
        print(generation, end="", flush=True)
"""
# With its own support of forks, gRPC starts threads in the child, and those can crash it.
NO_THREADS = """
    import os, signal, sys, warnings
    import woodpecker as wp

    warnings.filterwarnings("ignore", ".* is multi-threaded")  # the parent keeps gRPC's threads

    for generation in range(2):
        with wp.blocking.streaming.connect(sys.argv[1]) as streaming:
            streaming.list_channels()
        assert "GRPC_ENABLE_FORK_SUPPORT" not in os.environ
        os.dup2(1, 2)  # gRPC says so where it is too busy to prepare a fork
        if pid := os.fork():
            sys.exit(os.waitpid(pid, 0)[1] != 0)
        signal.alarm(40)
        assert len(os.listdir("/proc/self/task")) == 1
"""
# A program that imports gRPC first keeps gRPC's support of forks for calls of its own.
OWN_CALLS = """
    import os, signal, sys, time
    import grpc
    import woodpecker as wp

    def ask():
        with grpc.insecure_channel(sys.argv[1]) as channel:
            try:
                channel.unary_unary("/no.Such/Method")(b"", timeout=30)
            except grpc.RpcError as error:
                print(error.code().name, flush=True)

    with wp.blocking.streaming.connect(sys.argv[1]) as streaming:
        streaming.list_channels()
    ask()
    time.sleep(1)  # gRPC prepares a fork only while it is idle
    if pid := os.fork():
        os._exit(os.waitpid(pid, 0)[1] != 0)
    signal.alarm(20)
    ask()
    os._exit(0)
"""
# gRPC's support of forks would start threads in the child, which often crash it beside an open client.
GRPC_FIRST = """
    import os, signal, sys
    import grpc
    import woodpecker as wp

    store, metadata, service = sys.argv[1:]
    setting = os.environ.get("GRPC_ENABLE_FORK_SUPPORT")
    with (
        wp.blocking.streaming.connect(service) as streaming,
        wp.blocking.connect(store, metadata=metadata) as client,
        streaming.create_channel("first", exist_ok=True).producer() as producer,
    ):
        assert sys.modules["grpc"] is grpc
        assert os.environ.get("GRPC_ENABLE_FORK_SUPPORT") == setting
        for _ in range(2):
            client.list_logs()
            producer.submit(b"on its way")
            if not (pid := os.fork()):
                signal.alarm(40)
                print(len(os.listdir("/proc/self/task")), end="", flush=True)
                with wp.blocking.streaming.connect(service) as own:
                    own.list_channels()
                os._exit(0)
            assert os.waitpid(pid, 0)[1] == 0
"""
NO_COPY = """
    import logging, os, sys
    import grpc
    import woodpecker as wp
    from woodpecker.base.runtime import reloading

    def refuse():
        raise OSError

    reloading.memory_file = refuse
    logging.basicConfig(stream=sys.stdout)
    with wp.blocking.streaming.connect(sys.argv[1]) as streaming:
        streaming.list_channels()
    for _ in range(2):
        if not (pid := os.fork()):
            os._exit(0)
        os.kill(pid, 9)  # gRPC may keep it from getting that far
        os.waitpid(pid, 0)
"""
# The extension finds malloc in a shared library, as that of conda-forge finds grpc_init.
SHARED_LIBGRPC = """
    import os, sys
    import grpc
    import woodpecker as wp
    from woodpecker.base.runtime import forks

    grpc.aio.init_grpc_aio()

    def ask():
        with wp.blocking.streaming.connect(sys.argv[1]) as streaming:
            streaming.list_channels()

    assert not forks._has_shared_libgrpc()
    forks._GRPC_START = "malloc"
    del os.environ[forks.FORK_SUPPORT]  # gRPC has read it, and is now like those builds
    ask()
    assert forks.copy_in_use("grpc") is grpc
    if pid := os.fork():
        os._exit(os.waitpid(pid, 0)[1] != 0)
    for _ in range(2):
        try:
            ask()
        except wp.InvalidRequest as error:
            print(error, flush=True)
    os._exit(0)
"""
# The program's server and Woodpecker's run on one event loop, each on its own copy of gRPC.
TWO_COPIES = """
    import asyncio, sys
    import grpc
    from woodpecker.base.runtime import grpc_wakeups
    from woodpecker.base.runtime.runtime import SystemRuntime
    from woodpecker.server.roles.streaming import _make_server
    from woodpecker.streaming.transport.services import Services

    async def ask(address):
        async with grpc.aio.insecure_channel(address) as channel:
            try:
                await channel.unary_unary("/no.Such/Method")(b"", timeout=30)
            except grpc.aio.AioRpcError as error:
                print(error.code().name)

    async def serve():
        theirs = grpc.aio.server()
        port = theirs.add_insecure_port("127.0.0.1:0")
        await theirs.start()
        ours = await _make_server("127.0.0.1:0", SystemRuntime(), None)
        await ours.start(Services())
        assert not isinstance(ours._server, grpc.aio.Server)
        assert len(grpc_wakeups._pollers()) == 1
        await ask(ours.address)
        await ask(f"127.0.0.1:{port}")
        await ours.close()
        await theirs.stop(None)

    asyncio.run(serve())
"""
SERVING = """
    import asyncio, os, signal, sys
    from woodpecker.base.runtime.runtime import SystemRuntime
    from woodpecker.server.roles.streaming import _make_server
    from woodpecker.streaming.transport.services import Services

    async def serve():
        server = await _make_server("127.0.0.1:0", SystemRuntime(), None)
        await server.start(Services())
        await server.close()

    asyncio.run(serve())
    if pid := os.fork():
        sys.exit(os.waitpid(pid, 0)[1] != 0)
    signal.alarm(40)
    asyncio.run(serve())
"""
LEAVING = """
    import os, sys, warnings
    import woodpecker as wp

    warnings.simplefilter("error", RuntimeWarning)
    sys.unraisablehook = sys.excepthook = lambda *told: print(told, flush=True)
    with (
        wp.blocking.connect(sys.argv[1]) as client,
        client.create_log("a").open_writer() as writer,
        wp.blocking.streaming.Standalone(client) as service,
        service.connect() as streaming,
        (channel := streaming.create_channel("a")).producer() as producer,
        channel.subscribe("a"),
        producer.transaction() as transaction,
    ):
        transaction.send(b"not committed yet")
        for _ in range(2_000):
            writer.submit(b"on its way")
            producer.submit(b"on its way")
        if not (pid := os.fork()):
            sys.exit()
        assert os.waitpid(pid, 0)[1] == 0
"""
# The error's traceback keeps the client's channel until the interpreter ends.
REFUSED_READ = """
    import asyncio, contextlib, os, sys
    import grpc
    import woodpecker as wp
    from woodpecker import streaming

    async def main():
        async with streaming.connect(sys.argv[1]) as client:
            channel = await client.create_channel("refused", exist_ok=True)
            with contextlib.suppress(wp.OutOfRange):
                await anext(channel.consume(10**9))

    os.dup2(sys.stdout.fileno(), sys.stderr.fileno())
    asyncio.run(main())
"""


def run(program: str, *args: str, **env: str) -> str:
    # A child that hangs until its alarm then says where.
    dump = "import faulthandler, signal; faulthandler.register(signal.SIGALRM, chain=True)"
    done = subprocess.run(
        [sys.executable, "-X", "faulthandler", "-c", dump + textwrap.dedent(program), *args],
        capture_output=True, text=True, timeout=120, check=False, env=clean_env(**env),
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.skipif(find_etcd() is None, reason=HOW_TO_GET_ETCD)
@pytest.mark.skipif(find_weed() is None, reason=HOW_TO_GET_S3)
@pytest.mark.slow
async def test_workers_on_nodes_a_bucket_etcd_and_grpc(tmp_path):
    async with dev_cluster(tmp_path, "--streaming", "1", "--etcd", "--s3") as cluster:
        node = cluster.nodes[0]
        places = node.flag("store"), node.flag("metadata"), cluster.streaming[0]
        found = run(PREFORK, *places)
        assert run(INHERITED, *places) == "finalized"
    assert found.strip() == str(["after", "first", "meanwhile", "parent", "worker-0", "worker-1"])


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    if find_etcd() is None:
        pytest.skip(HOW_TO_GET_ETCD)
    async with dev_cluster(tmp_path_factory.mktemp("forks"), "--streaming", "1", "--etcd") as found:
        yield found


@pytest.mark.parametrize("threads", first_in_ci(1, ["1", "4"]))
def test_workers_of_workers_open_clients_of_any_kind(cluster, threads):
    node = cluster.nodes[0]
    places = node.flag("store"), node.flag("metadata"), cluster.streaming[0]
    assert run(GENERATIONS, *places, threads) == "012"


def test_grpc_starts_no_threads_in_a_child(cluster):
    assert run(NO_THREADS, cluster.streaming[0]) == ""


def test_a_program_keeps_its_own_calls_of_grpc_in_a_child(cluster):
    assert run(OWN_CALLS, cluster.streaming[0]).split() == ["UNIMPLEMENTED"] * 2


@pytest.mark.parametrize("env", first_in_ci(1, [{}, {"GRPC_ENABLE_FORK_SUPPORT": "1"}]), ids=str)
def test_children_work_though_the_program_has_imported_grpc_first(cluster, env):
    node = cluster.nodes[0]
    places = node.flag("store"), node.flag("metadata"), cluster.streaming[0]
    assert run(GRPC_FIRST, *places, **env) == "11"


def test_a_program_that_has_imported_grpc_first_ends_in_silence(cluster):
    assert run(REFUSED_READ, cluster.streaming[0]) == ""


def test_without_a_copy_of_grpc_the_first_fork_warns(cluster):
    assert run(NO_COPY, cluster.streaming[0]).count("GRPC_ENABLE_FORK_SUPPORT=0") == 1


def test_a_shared_libgrpc_is_never_copied_and_a_child_is_told_what_to_do(cluster):
    said = run(SHARED_LIBGRPC, cluster.streaming[0], GRPC_ENABLE_FORK_SUPPORT="0")
    assert said.count("shared libgrpc") == said.count("'spawn'") == 2


def test_a_programs_own_grpc_works_beside_woodpeckers():
    assert run(TWO_COPIES).split() == ["UNIMPLEMENTED"] * 2


def test_a_child_serves_though_its_parent_has_served():
    run(SERVING)


def test_a_pool_of_processes():
    run(POOL)


def test_a_child_leaves_the_blocks_of_its_parent_in_silence(tmp_path):
    assert run(LEAVING, str(tmp_path)) == ""
