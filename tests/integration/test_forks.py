"""Forked workers work with clients of their own, though the process that forked them uses the same libraries."""

from __future__ import annotations

import subprocess
import sys
import textwrap

import pytest
from tests.integration.cluster_kit import clean_env, dev_cluster

from woodpecker.programs import HOW_TO_GET_ETCD, HOW_TO_GET_S3, find_etcd, find_weed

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
# To free a call of gRPC is to wake its threads. In a child that aborts only some of the time, so this looks at the cause.
GARBAGE = """
    import gc, os, sys
    from woodpecker.runtime.forks import import_grpc, use_threads_of

    class Cycle:
        def __init__(self, name):
            self.name, self.itself = name, self

        def __del__(self):
            if os.getpid() != parent:
                print(self.name, flush=True)

    parent = os.getpid()
    gc.disable()
    for library in sys.argv[1:]:
        import_grpc()
        use_threads_of(library)
    Cycle("inherited")
    if not (pid := os.fork()):
        Cycle("own")
        gc.collect()
        sys.exit()
    assert os.waitpid(pid, 0)[1] == 0
"""


def run(program: str, *args: str) -> str:
    done = subprocess.run(
        [sys.executable, "-X", "faulthandler", "-c", textwrap.dedent(program), *args],
        capture_output=True, text=True, timeout=120, check=False, env=clean_env(),
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.skipif(find_etcd() is None, reason=HOW_TO_GET_ETCD)
@pytest.mark.skipif(find_weed() is None, reason=HOW_TO_GET_S3)
async def test_workers_on_nodes_a_bucket_etcd_and_grpc(tmp_path):
    async with dev_cluster(tmp_path, "--streaming", "1", "--etcd", "--s3") as cluster:
        node = cluster.nodes[0]
        found = run(PREFORK, node.flag("store"), node.flag("metadata"), cluster.streaming[0])
    assert found.strip() == str(["after", "first", "meanwhile", "parent", "worker-0", "worker-1"])


def test_a_pool_of_processes():
    run(POOL)


@pytest.mark.parametrize("library", ["grpc", "obstore"])
def test_a_child_does_not_free_what_a_library_with_threads_may_have_left(library):
    assert run(GARBAGE, library).split() == ["own"]


def test_without_such_a_library_a_child_collects_garbage_as_ever():
    assert sorted(run(GARBAGE).split()) == ["inherited", "own"]
