"""The shipped alerts, run by `promtool test rules` on series with one sample a minute."""

import json
import re
import shutil
import subprocess

import pytest
from tests.docs.pages import ROOT
from tests.processes import clean_env

MONITORING = ROOT / "deploy" / "monitoring"
pytestmark = pytest.mark.skipif(not shutil.which("promtool"), reason="apt install prometheus")


def on(instance, name, /, **labels):
    pairs = {"job": "woodpecker", "instance": instance, **labels}
    prefix = "" if name == "up" else "woodpecker_"
    return prefix + name + "{" + ",".join(f'{k}="{v}"' for k, v in pairs.items()) + "}"


def between(first, end, value, usual=0):
    """Values that are ``value`` from the minute ``first`` until before the minute ``end``."""
    return [value if first <= minute < end else usual for minute in range(121)]


def always(value):
    return between(0, 0, value, value)


def rising(step, first=0, end=121):
    return [step * (minute - first) if first <= minute < end else 0 for minute in range(121)]


def away(first, end, usual):
    """Prometheus marks a series as stale when its target fails or is dropped."""
    values = between(first, end, "_", usual)
    values[first] = "stale"
    return values


CORRUPT = on("a", "events_total", event="corrupt")
GROUP = on("a", "kafka_group_lag_messages", group="g", topic="t")
WRITTEN = on("a", "topic_messages_total", topic="t")
USED = on("a", "disk_used_bytes", use="store")
FREE = on("a", "disk_free_bytes", use="store")
ERRORS = on("a", "background_errors_total", exported_job="seal")
MERGING = on("a", "stream_archive_merge_backlog_bytes", pchannel="p0")
COMPACTING = on("a", "stream_archive_compaction_backlog_bytes", pchannel="p0")
SLICES = on("a", "stream_archive_slices", pchannel="p0")
BUDGET = on("a", "stream_memory_budget_bytes")
MIRROR_STOPPED = on("a", "mirror_stopped", topic="t")


def trouble(kind):
    return {on("a", "stream_trouble", kind=kind, name="b", reason="403"): away(60, 121, 1)}


def mirror_age(instance):
    return on(instance, "mirror_complete_age_seconds", topic="t")


def subscription(instance):
    return on(instance, "subscription_lag_messages", subscription="s", topic="t", kind="shared")


def of_replica(instance, name, **labels):
    return on(instance, f"replica_{name}", topic="t", replica="r", **labels)


STUCK, FAULTS = (
    of_replica("a", "stuck_seconds", replica_node="n"),
    of_replica("a", "snapshot_faults"),
)
HEALTHY = {
    **{on(name, "up"): always(1) for name in "abc"},
    **{on(name, "stream_ready"): always(1) for name in "abc"},
    **{on(name, "stream_leader"): always(int(name == "a")) for name in "abc"},
    **{on("a", "stream_member_down", member=name): always(0) for name in "abc"},
    CORRUPT: always(0),
    USED: always(50),
    FREE: always(50),
    WRITTEN: rising(600),
    GROUP: [(0, 30, 5, 48)[minute % 4] for minute in range(121)],
}
ROLLING_RESTART = {
    **{on(name, "up"): between(20 + at, 21 + at, 0, 1) for at, name in enumerate("bca")},
    **{on(name, "stream_ready"): between(21 + at, 22 + at, 0, 1) for at, name in enumerate("bca")},
    on("a", "stream_member_down", member="b"): between(20, 22, 1),
    on("a", "stream_member_down", member="c"): between(21, 23, 1),
    on("a", "stream_missing_nodes"): between(20, 23, 1),
    on("a", "stream_leader"): between(22, 23, 0, 1),
    on("a", "stream_unassigned_pchannels"): between(20, 22, 1),
    subscription("a"): always(5_000),
    subscription("b"): away(20, 22, 5_000),
}
SILENT = {
    "a healthy cluster": {},
    "a rolling restart": ROLLING_RESTART,
    "lag that rises with the traffic": {
        WRITTEN: [300 * minute**2 for minute in range(121)],
        GROUP: rising(50),
    },
    "a member that has not seen the last backup": {
        on("a", "backup_age_seconds"): rising(60),
        on("b", "backup_age_seconds"): always(200_000),
    },
    "a mirror that restarts": {MIRROR_STOPPED: always(0), mirror_age("a"): rising(60, 20, 26)},
    "a sink that restarts": {
        on("a", "iceberg_sink_stopped", table="s.t", topic="t"): between(20, 23, 1)
    },
    "a node that pauses, and a save that fails once": {
        STUCK: rising(60, 20, 25),
        FAULTS: between(20, 30, 1),
    },
    "a backlog that stays": {GROUP: always(100_000)},
    "a backlog that shrinks": {GROUP: rising(5_000)[::-1]},
    "a log with 100 TB": {SLICES: always(200_000), BUDGET: always(1 << 30)},
    "joins after an upgrade": {MERGING: rising(10**10)[::-1]},
    "ever larger compactions that finish": {COMPACTING: [n % 10 * n * 10**8 for n in range(121)]},
    "a burst": {GROUP: between(30, 121, 100_000)},
}
NOBODY = {on(name, "stream_leader"): away(20, 60, int(name == "a")) for name in "abc"}
# In each case the alert fires at minute 50. It has cleared by minute 120, and no other has fired.
FIRING = [
    ("MemberDown", {
        on("a", "stream_member_down", member="c"): between(20, 60, 1),
        on("c", "up"): away(20, 121, 1),
    }),
    ("TooFewMembers", {on("a", "stream_missing_nodes"): between(20, 60, 1)}),
    ("TargetDown", {on("c", "up"): between(20, 60, 0, 1)}),
    ("NobodyLeads", {on("a", "stream_leader"): between(20, 60, 0, 1)}),
    ("NobodyLeads", NOBODY),
    ("MemberNotReady", {on("b", "stream_ready"): between(20, 60, 0, 1)}),
    ("MemberSick", trouble("member")),
    ("LinkBroken", trouble("link")),
    ("StoreFails", trouble("store")),
    ("JournalFails", trouble("journal")),
    ("JournalFails", {on("a", "logstore_disk_stalled"): between(20, 60, 1)}),
    ("MemoryShort", {on("b", "stream_memory_waiting_clients"): between(20, 60, 3, 0)}),
    ("ProcessFull", {on("b", "stream_turn_longest_wait_ms", kind="produce"): between(20, 60, 500)}),
    ("IssuerUnreachable", {on("b", "stream_issuer_up"): between(20, 60, 0, 1)}),
    ("LogsNotServed", {on("a", "stream_unassigned_pchannels"): between(20, 60, 1)}),
    ("ProducersWait", {on("a", "stream_rate_state", pchannel="p0"): between(20, 60, 2)}),
    ("Corruption", {CORRUPT: between(49, 121, 1)}),
    ("Corruption", {CORRUPT: away(0, 49, 1)}),
    ("Corruption", {on("a", "stream_archive_damaged_slices", pchannel="p0"): between(20, 60, 1)}),
    ("DiskFills", {FREE: between(20, 60, 5, 50)}),
    ("JournalFills", {on("a", "logstore_pressure"): between(20, 60, 1)}),
    ("JournalOutOfTouch", {on("a", "logstore_beat_age_ms"): between(20, 60, 40_000)}),
    ("UpkeepFails", {ERRORS: [min(minute, 60) for minute in range(121)]}),
    ("ProducersAreSlowed", {on("a", "stream_slowed_channels", pchannel="p0"): rising(1, 0, 60)}),
    ("ProducersAreSlowed", {on("a", "stream_slowed_channels", pchannel="p0"): always(0), on("a", "stream_disk_slowed_channels", pchannel="p0"): rising(1, 0, 60)}),
    ("ArchiveFallsBehind", {on("a", "stream_archive_lag_ms", pchannel="p0"): rising(60_000, 0, 60)}),
    ("MergingFallsBehind", {MERGING: rising(10**9, 0, 60)}),
    ("CompactionFallsBehind", {COMPACTING: rising(10**8, 0, 60)}),
    ("LogIsLarge", {SLICES: between(20, 60, 400_000), BUDGET: always(4 << 30)}),
    ("SlicesFillMemory", {SLICES: between(20, 60, 50_000), BUDGET: always(130 << 20)}),
    ("BackupIsOld", {on(name, "backup_age_seconds"): between(20, 60, 95_000, 600) for name in "ab"}),
    ("MirrorStopped", {MIRROR_STOPPED: between(20, 60, 1), mirror_age("b"): rising(60, 20, 60)}),
    ("MirrorIsLate", {MIRROR_STOPPED: always(0), mirror_age("a"): always(30), mirror_age("b"): rising(60, 20, 60)}),
    ("IcebergSinkStopped", {on("a", "iceberg_sink_stopped", table="s.t", topic="t"): between(20, 60, 1)}),
    ("IcebergMisfitsRise", {on("a", "iceberg_misfits_rising", table="s.t", topic="t"): between(30, 31, 1)}),
    ("GroupLagGrows", {GROUP: rising(600, 20, 60)}),
    ("GroupLagGrows", {GROUP: rising(1, 20, 60), WRITTEN: rising(1)}),
    ("SubscriptionLagGrows", {subscription(name): rising(200, 20, 60) for name in "ab"}),
    ("SubscriptionHoldsData", {on(name, "subscription_held_bytes", subscription="s", topic="t"): between(20, 60, 600_000_000) for name in "ab"}),
    ("ReplicaNodeStuck", {STUCK: rising(60, 20, 60)}),
    ("ReplicaNodeVanished", {of_replica("a", "vanished_nodes"): between(20, 60, 1)}),
    ("ReplicaStopped", {of_replica("a", "lag_seconds"): rising(60, 20, 60)}),
    ("ReplicaSnapshotsFail", {FAULTS: between(20, 60, 1)}),
    ("ReplicaSnapshotsFail", {FAULTS: away(40, 121, 1), of_replica("b", "snapshot_faults"): between(40, 60, 1)}),
    ("TransactionStaysOpen", {on("a", "kafka_txn_oldest_ms", pchannel="p0"): rising(60_000, 20, 60)}),
    ("DeadLettersBlocked", {on("a", "stream_dead_letters_blocked"): between(20, 60, 3)}),
]  # fmt: skip
NOW, EVER = 'ALERTS{alertstate="firing"}', 'max_over_time(ALERTS{alertstate="firing"}[3h])'


def labels(alert, job):
    return f'{{alertname="Woodpecker{alert}"' + (f', job="{job}"}}' if job else "}")


def case(series, *expectations):
    """Each expectation is a query, a minute, and the names of the alerts by job."""
    return {
        "interval": "1m",
        "input_series": [
            {"series": name, "values": " ".join(map(str, values))}
            for name, values in series.items()
        ],
        "promql_expr_test": [
            {
                "expr": f"group by (alertname, job) ({query})",
                "eval_time": f"{minute}m",
                "exp_samples": [
                    {"labels": labels(alert, job), "value": 1} for job, alert in alerts.items()
                ],
            }
            for query, minute, alerts in expectations
        ],
    }


def cluster(job, changes):
    series = (HEALTHY | changes).items()
    return {name.replace('job="woodpecker"', f'job="{job}"'): values for name, values in series}


def promtool(*words):
    argv = ["promtool", *map(str, words)]
    done = subprocess.run(
        argv, capture_output=True, text=True, check=False, timeout=120, env=clean_env()
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_fires_and_clears_and_none_fires_without_cause(tmp_path):
    rules = MONITORING / "alerts.yaml"
    assert {name for name, _ in FIRING} == set(
        re.findall(r"alert: Woodpecker(\w+)", rules.read_text())
    )
    # One Prometheus watches all cases as clusters of their own, which must not affect each other.
    series, firing = {}, {}
    for name, changes in SILENT.items():
        series |= cluster(f"woodpecker with {name}", changes)
    for number, (alert, changes) in enumerate(FIRING):
        series |= cluster(f"woodpecker-{number}", changes)
        firing[f"woodpecker-{number}"] = alert
    never_scraped = case({"other": always(1)}, (NOW, 5, {"": "NobodyLeads"}))
    cases = [case(series, (NOW, 50, firing), (NOW, 120, {}), (EVER, 120, firing)), never_scraped]
    file = tmp_path / "tests.yaml"
    file.write_text(
        json.dumps({"rule_files": [str(rules)], "evaluation_interval": "1m", "tests": cases})
    )
    promtool("test", "rules", file)


def test_the_configuration_is_valid():
    promtool("check", "config", MONITORING / "prometheus.yaml")
