"""Builds and starts ``bucket.go``."""

import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.kit.servers.certificates import make_certificates
from tests.processes import running

from woodpecker.base.host.memory import available_bytes
from woodpecker.base.host.ports import HOST, free_port
from woodpecker.base.host.programs import MADE
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.server import PUT_MS
from woodpecker.bench.processes import end_with_parent

GO = shutil.which("go") or shutil.which(MADE / "go")
NEEDS_GO = "the cheap bucket needs Go: make servers"
KEYS = {"AWS_ACCESS_KEY_ID": "any", "AWS_SECRET_ACCESS_KEY": "any", "AWS_REGION": "us-east-1"}
DISTANT = Distance(put_ms=PUT_MS)


def bulk_memory_mb():
    """Returns the memory for the bucket of a flood, which leaves 4 GiB to the server and clients.

    What does not fit goes to a file, and the disk then limits the measured rate.
    """
    return max(available_bytes() // 2, available_bytes() - (4 << 30)) >> 20


@contextmanager
def cheap_bucket(*, memory_mb, distance=DISTANT, tls=False, outage=(0, 0)):
    """Yields the URL of a store. ``outage`` is the seconds until one begins, and its length."""
    with TemporaryDirectory() as folder:
        program, address = Path(folder, "bucket"), f"{HOST}:{free_port()}"
        build = [GO, "build", "-buildvcs=false", "-o", program, "."]
        subprocess.run(build, cwd=Path(__file__).parent, check=True, timeout=600)
        flags = {
            "listen": address,
            "memory-mb": memory_mb,
            "put-ms": distance.put_ms,
            "get-ms": distance.get_ms,
            "sigma": distance.sigma,
            "mb-s": distance.request_mb_s,
            "away-at": outage[0],
            "away-for": outage[1],
        }
        query = f"endpoint=http://{address}"
        if tls:
            files = make_certificates(Path(folder))
            flags |= {"cert": files.server_certificate_file, "key": files.server_key_file}
            query = f"endpoint=https://{address}&ca_file={files.ca_file}"
        argv = [program, *(f"-{name}={value}" for name, value in flags.items())]
        with running(argv, stdin=subprocess.PIPE, preexec_fn=end_with_parent) as process:
            assert process.stdout.readline() == b"ready\n"
            yield f"s3://bench/wal?{query}"
            # Unlike the server's metrics, this counts each part of an upload.
            process.stdin.close()
            sys.stderr.write(process.stdout.readline().decode())
