"""The JSON file that ``--cluster`` names. The rig writes one for its own cluster too."""

from pathlib import Path

import msgspec


class Description(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """A cluster with four nodes in three zones, a default storage class and both metrics APIs.

    Attributes:
        kubeconfig: its current context is used. KUBECONFIG and ``~/.kube`` never are.
        image, old_image: those of this version and of the last release.
        store: a URL without options, such as ``s3://bucket/tests``. Each run has a prefix below it.
        variables: what gives access to that bucket, such as AWS_ACCESS_KEY_ID.
        address: where pods reach the scenario, for the buckets that some scenarios start.
        enter: the words before a command that make it run where it reaches pods and their names.
        may_cordon: a node may be closed to new pods for a minute. Otherwise, one pod is evicted.
    """

    kubeconfig: str
    image: str
    old_image: str
    store: str
    variables: dict[str, str]
    address: str
    enter: list[str] = []
    may_cordon: bool = False


def read(file):
    """Raises: SystemExit: the file is unusable."""
    try:
        found = msgspec.json.decode(Path(file).read_bytes(), type=Description)
        # With an empty name, kubectl would fall back on the user's own cluster.
        Path(found.kubeconfig).read_bytes()
    except (OSError, msgspec.DecodeError) as error:
        raise SystemExit(f"--cluster {file}: {error}. {__file__} lists the fields.") from error
    return found
