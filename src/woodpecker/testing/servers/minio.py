"""MinIO: a real S3 server that honours Woodpecker's conditions and syncs what it stores."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from woodpecker.base.host.programs import require_program
from woodpecker.testing.servers.process import LOOPBACK, Host, ServerProcess, free_port

# It must neither look for updates nor serve its web console.
QUIET = {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off"}


class MinioServer(ServerProcess):
    """``minio server`` on loopback, with one drive and the given buckets."""

    ACCESS_KEY = "admin"
    SECRET_KEY = "secretsecret"

    def __init__(
        self, data_dir: Path, *, buckets: Sequence[str] = ("bucket",), host: Host = LOOPBACK
    ) -> None:
        address, drive = f"{host.address}:{free_port()}", data_dir / "drive"
        argv = [
            str(require_program("minio")), "server", str(drive), "--quiet",
            "--address", address, "--certs-dir", str(data_dir / "certs"),
        ]  # fmt: skip
        # MinIO takes each folder of its drive for a bucket.
        for bucket in buckets:
            (drive / bucket).mkdir(parents=True, exist_ok=True)
        self.endpoint = f"http://{address}"
        super().__init__(
            argv,
            ready_url=f"{self.endpoint}/minio/health/cluster",
            data_dir=data_dir,
            env={"MINIO_ROOT_USER": self.ACCESS_KEY, "MINIO_ROOT_PASSWORD": self.SECRET_KEY}
            | QUIET,
            host=host,
        )

    @property
    def credentials(self) -> Mapping[str, str]:
        """Environment variables that let a client in."""
        return {"AWS_ACCESS_KEY_ID": self.ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": self.SECRET_KEY}

    def url(self, bucket: str = "bucket", prefix: str = "") -> str:
        """A URL for ``connect``. The credentials come from the environment or from keywords."""
        return f"s3://{bucket}/{prefix}?endpoint={self.endpoint}"
