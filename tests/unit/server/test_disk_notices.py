"""One disk gives one finding, however many logs it stops or slows."""

from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming.frames import DiskStatus, PchannelStatus
from woodpecker.streaming.requests import ClusterState, PchannelInfo

SLOWED = {"slowed_channels": ("orders",), "slowed_count": 1, "slowed_bytes_s": 1_050_000}
SHORT = {**SLOWED, "slowed_by_disk": True, "archive_lag_ms": 3_600_000}


def log(name, directory="/a", *, limit_bytes=0, state="serving", **status):
    disk = DiskStatus(directory=directory, free_bytes=10**8, limit_bytes=limit_bytes)
    status = PchannelStatus(
        pchannel=name, term=1, state=state, disk=disk if state == "serving" else None, **status
    )
    return PchannelInfo(pchannel=name, log=name, term=1, state="assigned", node="n", status=status)


def findings(*logs):
    state = ClusterState(coordinator="c", epoch=1, features=1, nodes=[], pchannels=logs)
    return [(need.level, need.text) for need in needs_of(state, [])]


def test_a_full_disk():
    reason = "no room for 5 bytes in /a/buffer/1: No space left on device"
    ((level, text),) = findings(
        log("p0", reason=reason, limit_bytes=10**9, **SHORT),
        log("p1", reason=reason, **SHORT),
        log("p2", **SHORT),
        log("p3", state="opening", reason=reason),
    )
    assert level == "problem"
    assert text.startswith("No message has been written to p0, p1 since they refused a write: ")
    assert "no room in /a. Lower a retention" in text
    assert "Channels on p3 are unavailable" in text
    assert "size limits add up to 1.00 GB" in text
    assert "slowed" not in text


def test_a_nearly_full_disk():
    ((level, text),) = findings(log("p0", **SHORT), log("p1", **SHORT))
    assert level == "notice"
    assert "'orders' are slowed to 1.05 MB/s on p0, p1, because their disk is nearly full" in text


def test_a_full_disk_hides_nothing_on_others():
    full, closed, short, slowed = (
        text
        for _, text in findings(
            log("p0", reason="no room in /a: it is full"),
            log("p1", "/ab", **SHORT),
            log("p2", "/c", **SLOWED),
            log("p3", state="opening", reason="the bucket is away"),
        )
    )
    assert "no room in /a." in closed + full
    assert "Channels on p3 are unavailable: the bucket is away" in closed + full
    assert "on p1, because its disk is nearly full" in short
    assert "on p2, because they write faster than n can archive" in slowed
