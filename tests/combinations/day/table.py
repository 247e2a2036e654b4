"""The choices over which the day is run.

The cases are computed from ``CHOICES``, so that every possible pair of values occurs in at least
one. CI runs the first case, and the release suite runs the others. To run some of either:

    make test-integration ARGS="--tier slow tests/combinations/day -k 'kafka and quorum'"

Each new feature adds a value or a choice to ``CHOICES``:

- For flags of ``woodpecker up``, add ``partial(Feature, "--flag", "value")``. A new choice also
  needs the plain ``Feature``, which stands for running without the flag.
- A feature that needs setup and checks is a subclass of ``Feature``, like ``Quota`` in
  ``access.py``. Its ``check`` runs at the start, after the restart and after the restore.
- A way to run the service is a subclass of ``Service`` in ``services.py``.
- A client is a class in ``clients/`` with a method for each of ``STEPS``. ``STAND_INS`` names the
  steps that it cannot do, and the client that does them instead.

If two values cannot be combined, add the pair to ``IMPOSSIBLE`` instead of skipping a case. When a
case finds a bug, write a small separate test for it, because the cases change whenever the table
does.

OAuth, slowed producers and a short disk are not in the table. They have cases of their own in the
release suite (``test_oauth.py``, ``test_slowed.py``, ``test_short_disk.py``).
CI's case has servers, so it also runs the start of a day without any (``test_shared.py``).
"""

from functools import partial

from tests.combinations.day.access import Quota, Secret, UsersWithTls
from tests.combinations.day.backups import InDirectory, InPlace
from tests.combinations.day.clients.cli import CliClient
from tests.combinations.day.clients.http import HttpClient
from tests.combinations.day.clients.kafka import KafkaClient
from tests.combinations.day.clients.python import AsyncioClient, BlockingClient
from tests.combinations.day.covering import covering_set
from tests.combinations.day.delayed_jobs import DelayedJobs
from tests.combinations.day.erasure import Erased
from tests.combinations.day.expiry import Expiring, Unjoined
from tests.combinations.day.feature import Feature
from tests.combinations.day.finishing import Finishing
from tests.combinations.day.idle_channels import Conditional
from tests.combinations.day.linking import Linked
from tests.combinations.day.memory import SmallBudget
from tests.combinations.day.merged_calls import MergedCalls
from tests.combinations.day.newest import Newest
from tests.combinations.day.replicas import Replicated
from tests.combinations.day.services import (
    Shared,
    Standalone,
    ThreeMembers,
    ThreeWithOneDead,
    TwoWorkers,
)
from tests.combinations.day.splits import Rebalanced
from tests.combinations.day.stores import Bucket, BucketWithEtcd, Directory, Quorum
from tests.combinations.day.topics import Compacted, OwnLog, OwnMode
from tests.combinations.day.transactions import WithTransactions
from tests.combinations.day.turns import FullProcess

# Each value is a class, or another callable that makes its object.
CHOICES = {
    "client": {
        "asyncio": AsyncioClient,
        "blocking": BlockingClient,
        "cli": CliClient,
        "kafka": KafkaClient,
        "http": HttpClient,
    },
    "topic": {
        "one_partition_transactions": WithTransactions,
        "compacted_partitions": partial(Compacted, partitions=3),
        "own_log": partial(OwnLog, partitions=2),
        "retention": Expiring,
        "unjoined": Unjoined,
        "linked": partial(Linked, partitions=2),
        "own_mode": partial(OwnMode, partitions=3),
    },
    "access": {"open": Feature, "secret": Secret, "users_tls": UsersWithTls, "quota": Quota},
    "service": {
        "standalone": Standalone,
        "workers": TwoWorkers,
        "three": ThreeMembers,
        "one_dead": ThreeWithOneDead,
        "shared": Shared,
    },
    "store": {"directory": Directory, "bucket": Bucket, "etcd": BucketWithEtcd, "quorum": Quorum},
    "backup": {"single": InDirectory, "place": InPlace},
    "logs": {"unsplit": Feature, "split": Rebalanced},
    "memory": {"ample": Feature, "small_budget": SmallBudget},
    "process": {"idle": Feature, "full": FullProcess},
    "state": {"no_replicas": Feature, "replicas": Replicated},
    "calls": {"few": Feature, "merged": MergedCalls, "finish": Finishing, "delayed": DelayedJobs},
    "deletion": {"unhurried": Feature, "erased": Erased, "conditional": Conditional},
    "newest": {"unasked": Feature, "asked": Newest},
}

# Pairs that cannot exist.
IMPOSSIBLE = [
    # Mode quorum needs the disks of three members.
    {"service": "standalone", "store": "quorum"},
    {"service": "workers", "store": "quorum"},
    # Rebalancing needs a second process, and never splits a dedicated log.
    {"service": "standalone", "logs": "split"},
    {"topic": "own_log", "logs": "split"},
    # Only logs of mode file in a directory are linked.
    *({"topic": "linked", "store": name} for name in ("bucket", "etcd", "quorum")),
    # An erasure waits for the journal of a dead member.
    {"service": "one_dead", "deletion": "erased"},
    # An application is one member without a console, and its own user has all rights.
    {"service": "shared", "store": "quorum"},
    {"service": "shared", "logs": "split"},
    {"service": "shared", "client": "http"},
    *({"service": "shared", "access": name} for name in ("secret", "users_tls", "quota")),
    # These need a server's settings for tests, or its page of metrics.
    *({"service": "shared", "topic": name} for name in ("retention", "unjoined", "linked")),
    {"service": "shared", "memory": "small_budget"},
    {"service": "shared", "process": "full"},
]

# The steps that a client cannot do, and the client that does them in its place.
_GROUP_ADMIN = ("group_lags", "reset_group", "delete_group")
STAND_INS = {
    "asyncio": {"kafka": ("read_in_group", *_GROUP_ADMIN)},
    "blocking": {"kafka": ("read_in_group",), "cli": _GROUP_ADMIN},
    "cli": {"kafka": ("read_in_group",)},
    "kafka": {
        "asyncio": (
            "force_partitions",
            "read_in_subscription",
            "read_in_queue",
            "subscription_lags",
            "reset_subscription",
            "delete_subscription",
        )
    },
    "http": {
        "cli": (
            "create",
            "add_partitions",
            "force_partitions",
            "trim",
            "delete",
            "delete_subscription",
            "delete_group",
        ),
        "blocking": ("read_in_subscription", "read_in_queue"),
        "kafka": ("produce", "read_in_group"),
    },
}

# It is given, so that a new value cannot leave CI with an easier case.
IN_CI = (
    "asyncio-compacted_partitions-secret-three-quorum-place-split-ample-full-replicas-merged-"
    "erased-asked"
)
CASES = covering_set(CHOICES, IMPOSSIBLE, [dict(zip(CHOICES, IN_CI.split("-"), strict=True))])


def name_of(case):
    return "-".join(case.values())
