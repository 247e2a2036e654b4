"""Clients in several threads of a new process read their first records at the same moment."""

from tests.integration.programs.test_forks import run
from tests.unit.log.formats.test_records import BARE

from woodpecker.log.formats.records import encode_manifest

AT_ONCE = """
    import os, sys, threading
    from concurrent.futures import ThreadPoolExecutor
    from woodpecker.log.formats import records
    from woodpecker.streaming.codec import records as stream_records
    from woodpecker.streaming.core.access.grants import Rules

    manifest = bytes.fromhex(sys.argv[1])
    rules = stream_records.encode(Rules(), nonce="n")
    cursor = records.encode_cursor(records.Cursor(position=1))
    together = threading.Barrier(8)

    def read(_):
        together.wait()
        records.decode_manifest(manifest)
        together.wait()
        assert stream_records.decode(rules, Rules, where="rules") == Rules()
        together.wait()
        assert records.decode_cursor(cursor).position == 1

    # A process has only one first use, so each try is a child.
    for _ in range(20):
        if not (pid := os.fork()):
            sys.setswitchinterval(1e-6)
            with ThreadPoolExecutor(8) as pool:
                list(pool.map(read, range(8)))
            os._exit(0)
        assert os.waitpid(pid, 0)[1] == 0
"""


def test_threads_read_their_first_records_at_once():
    run(AT_ONCE, encode_manifest(BARE).hex())
