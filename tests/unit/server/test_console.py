"""Rules of the console: who is let in, what needs attention, what a message survives."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.membership import Load, NodeRecord, NodeState
from woodpecker.server.console import origin_check
from woodpecker.server.console.history import KEPT_SAMPLES, Recorder
from woodpecker.server.console.login import AccessDenied, Authenticator
from woodpecker.server.console.messages import KEPT_BYTES, Newest, text_of
from woodpecker.server.console.overview import survival_of
from woodpecker.server.findings.attention import mode_needs, needs_of
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.core.cluster.draining import nodes_with_journals
from woodpecker.streaming.core.cluster.mixture import Part, parts_of, transfer_per_month
from woodpecker.streaming.frames import DiskStatus, PchannelStatus
from woodpecker.streaming.requests import ClusterState, NodeInfo, PchannelInfo


@pytest.mark.parametrize(
    "host", ["localhost", "localhost:80", "127.0.0.1:7302", "[::1]:7302", "10.0.0.7", "a.localhost"]
)
def test_names_that_nobody_else_can_point_here_are_let_in(host: str) -> None:
    assert origin_check.why_not("GET", {"host": host}) == ""
    assert origin_check.why_not("POST", {"host": host, "origin": f"http://{host}"}) == ""


@pytest.mark.parametrize("host", ["", "evil.example", "localhost.evil.example", "[", "1.2.3.4.5"])
def test_other_names_are_not(host: str) -> None:
    assert "--console-hosts" in origin_check.why_not("GET", {"host": host})


def test_links_from_elsewhere_lead_here_but_nothing_else_does() -> None:
    headers = {"host": "localhost", "sec-fetch-site": "cross-site"}
    assert origin_check.why_not("GET", {**headers, "sec-fetch-mode": "navigate"}) == ""
    assert origin_check.why_not("POST", {**headers, "sec-fetch-mode": "navigate"})
    assert origin_check.why_not("GET", headers)


def test_an_allowed_host_name_admits_only_its_own_pages():
    hosts = origin_check.parse_hosts(" Ops.Example.com, b.example,")
    own = {"host": "ops.example.com:8443", "origin": "https://ops.example.com:8443"}
    assert origin_check.why_not("POST", own, hosts) == ""
    assert origin_check.why_not("POST", own)
    assert origin_check.why_not("POST", {**own, "origin": "https://b.example"}, hosts)
    assert origin_check.why_not("POST", {**own, "origin": "https://["}, hosts)
    assert origin_check.why_not("GET", {"host": "x.ops.example.com"}, hosts)


def test_over_tls_an_unencrypted_page_of_the_same_host_is_another_origin():
    headers = {"host": "localhost", "origin": "https://localhost"}
    assert origin_check.why_not("POST", headers, is_tls=True) == ""
    headers["origin"] = "http://localhost"
    assert "with https://" in origin_check.why_not("POST", headers, is_tls=True)


@pytest.mark.parametrize("text", ["*", "*.example.com", "https://a.example", "a.example:80", "a b"])
def test_only_plain_host_names_can_be_allowed(text):
    with pytest.raises(InvalidRequest, match="is not a host name"):
        origin_check.parse_hosts(text)


async def test_a_console_that_other_machines_reach_is_never_open_to_all():
    policy = SimpleNamespace(is_open=True)
    assert await Authenticator(lambda: policy, SystemRuntime()).greet("") is None
    with pytest.raises(AccessDenied, match="has no login"):
        await Authenticator(lambda: policy, SystemRuntime(), is_remote=True).greet("")


def test_the_history_is_bounded_and_has_gaps_where_nothing_was_measured():
    recorder = Recorder()
    for at_ms in range(2 * KEPT_SAMPLES):
        recorder.add(at_ms, _state(), [(1.0, 5), (3.0, 5), (-1, 5)])
    recorder.add(10_000, None, [(1.0, 5), (3.0, 15), (-1, 15)])
    *_, idle, last = recorder.samples
    assert len(recorder.samples) == KEPT_SAMPLES
    assert (idle.messages_s, idle.ack_p50_ms) == (0, None)
    assert (last.messages_s, last.ack_p50_ms, last.ack_p99_ms) == (None, 2.0, 2.98)


def _node(name: str, **facts: object) -> NodeInfo:
    usual: dict[str, object] = {
        "incarnation": "", "address": "", "zone": "", "is_alive": True, "draining": False,
        "frozen": False, "pchannels": (),
    }  # fmt: skip
    return NodeInfo(node=name, **{**usual, **facts})  # type: ignore[arg-type]


def _state(*nodes: NodeInfo, pchannels: tuple[PchannelInfo, ...] = ()) -> ClusterState:
    return ClusterState(coordinator="", epoch=1, features=2, nodes=nodes, pchannels=pchannels)


def test_a_healthy_service_needs_nobody() -> None:
    served = PchannelInfo(
        pchannel="p0", log="stream.p0", term=1, state="assigned", node="a",
        status=PchannelStatus(pchannel="p0", term=1, state="serving"),
    )  # fmt: skip
    assert needs_of(_state(_node("a"), pchannels=(served,)), []) == []


def test_a_served_log_that_refuses_messages_is_a_problem() -> None:
    status = PchannelStatus(pchannel="p0", term=1, state="serving", reason="no room in /data")
    full = PchannelInfo(
        pchannel="p0", log="stream.p0", term=1, state="assigned", node="a", status=status
    )
    (need,) = needs_of(_state(_node("a"), pchannels=(full,)), [])
    assert need.level == "problem"
    assert "no room in /data" in need.text


@pytest.mark.parametrize(
    ("reason", "is_of_the_store"),
    [
        ("no room for 5 bytes in /data/buffer/b98/0118-a548.seg: No space left on device", True),
        ("no room in /data: the 100 MiB that are left on its disk are needed", True),
        ("no room for 5 bytes in /data-buffer/b98/0118-a548.seg: No space left on device", False),
    ],
)
def test_a_full_directory_is_named_with_its_remedies(reason: str, is_of_the_store: bool) -> None:
    disk = DiskStatus(directory="/data")
    status = PchannelStatus(pchannel="p0", term=1, state="serving", reason=reason, disk=disk)
    full = PchannelInfo(
        pchannel="p0", log="stream.p0", term=1, state="assigned", node="a", status=status
    )
    (need,) = needs_of(_state(_node("a"), pchannels=(full,)), [])
    assert ("no room in /data. Lower a retention" in need.text) == is_of_the_store
    assert (reason in need.text) != is_of_the_store


@pytest.mark.parametrize(
    ("journal", "fields", "is_needed"),
    [
        (None, {}, False),
        (NodeState.FORGOTTEN, {}, False),
        (NodeState.ACTIVE, {}, True),
        (None, {"frozen": True}, True),
        (None, {"pchannels": ("p0",)}, True),
    ],
)
def test_a_restart_is_advised_only_for_a_member_that_is_needed(journal, fields, is_needed):
    records = (
        [NodeRecord(node="a", boot=1, token="", incarnation="", address="", state=journal)]
        if journal
        else []
    )
    (need,) = needs_of(_state(_node("a", is_alive=False, **fields)), records)
    assert ("Restart it" in need.text) == is_needed


def test_problems_come_first_with_the_command_that_helps() -> None:
    waiting = PchannelInfo(
        pchannel="p1", log="stream.p1", term=2, state="waiting", node="", waits_for="node b"
    )
    full = NodeRecord(
        node="j1", boot=1, token="", incarnation="", address="", load=Load(pressure=2)
    )
    found = needs_of(
        _state(_node("a", draining=True), _node("b", is_alive=False), pchannels=(waiting,)), [full]
    )
    assert [need.level for need in found] == ["problem", "problem", "notice", "notice"]
    assert found[0].text == "Channels on p1 are unavailable: waiting for node b."
    assert "is full" in found[1].text
    assert {need.command for need in found[2:]} == {
        "woodpecker node cancel-drain a", "woodpecker node forget b",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("journal", "said"),
    [
        (NodeState.ACTIVE, "is draining and is waiting for the drain of its journal to begin"),
        (NodeState.DRAINING, "is draining and is waiting for its journal to hand over 3 segments"),
        (NodeState.DRAINED, "is drained and can be stopped"),
        (NodeState.FORGOTTEN, "is drained and can be stopped"),
    ],
)
def test_a_member_can_be_stopped_only_when_its_journal_is_drained(journal, said):
    state = _state(_node("a", draining=True, safe_to_terminate=True))
    load = Load(unsealed_segments=3)
    journals = [
        NodeRecord(node=name, boot=1, token="", incarnation="", address="", state=its, load=load)
        for name, its in (("a", journal), ("b", NodeState.ACTIVE))
    ]
    state = replace(state, nodes=nodes_with_journals(state.nodes, journals))
    (need,) = needs_of(state, journals)
    assert need.text.startswith(f"Member a {said}")


@pytest.mark.parametrize("kind", Kind)
def test_a_stopped_journal_endangers_writes_only_in_mode_quorum(kind):
    journal = NodeRecord(node="a", boot=1, token="", incarnation="", address="", is_up=False)
    part = Part(pin="", kinds=frozenset([kind]), logs=1, partitions=1, bytes_s=0)
    (need,) = needs_of(_state(_node("a")), [journal], [part])
    assert need.text.startswith("Journal a is stopped.")
    assert ("quorum" in need.text) == (kind is Kind.QUORUM)


def test_the_weakest_segment_says_what_a_message_survives() -> None:
    assert survival_of([], 3, in_bucket=True) is None
    alone = survival_of([Kind.FILE], 3, in_bucket=False)
    assert alone is not None
    assert (alone.process_dies, alone.disk_lost) == ("yes", "no")
    mixed = survival_of([Kind.QUORUM, Kind.FILE], 3, in_bucket=True)
    assert mixed is not None
    assert mixed.disk_lost == "only once it is uploaded to the bucket"
    bucket = survival_of([Kind.OBJECT], 3, in_bucket=True)
    assert bucket is not None
    assert (bucket.disk_lost, bucket.zone_lost) == ("yes", "if the bucket survives it")


def test_the_last_journal_does_not_survive_the_loss_of_its_disk():
    assert survival_of([Kind.QUORUM], 2, in_bucket=True).disk_lost.startswith("yes")
    assert survival_of([Kind.QUORUM], 1, in_bucket=True).disk_lost.startswith("only once")


def test_a_directory_is_never_safer_than_its_disk():
    for kind in Kind:
        found = survival_of([kind], 3, in_bucket=False)
        assert not found.disk_lost.startswith("yes")
        assert not found.zone_lost.startswith("yes")


def test_the_newest_messages_are_bounded_by_count_and_bytes() -> None:
    newest = Newest(3)
    newest.add([Message(b"%d" % number) for number in range(10)])
    assert [message.payload for message in newest.messages] == [b"7", b"8", b"9"]
    newest.add([Message(bytes(KEPT_BYTES))])
    assert len(newest.messages) == 1
    assert newest.is_full


def test_text_is_cut_between_characters() -> None:
    assert text_of("payload", "aé".encode(), 2) == {"payload": "a"}
    assert text_of("payload", "aé".encode(), 3) == {"payload": "aé"}
    assert text_of("payload", b"a\xff", 2) == {"payload_base64": "Yf8="}


def test_a_mixture_is_summed_up_by_pin_and_a_log_in_another_mode_is_reported():
    def log(name, pin, bytes_s):
        status = PchannelStatus(
            pchannel=name, term=1, state="serving", vchannels=2, bytes_s=bytes_s
        )
        return PchannelInfo(
            pchannel=name, log=name, term=1, state="assigned", node="n", status=status, mode=pin
        )

    logs = [log("p20000", "quorum", 1e6), log("p0", "", 49e6)]
    parts = parts_of(logs, {"p0": Kind.OBJECT, "p20000": Kind.QUORUM})
    assert ([part.pin for part in parts], mode_needs(parts)) == (["", "quorum"], [])
    assert round(transfer_per_month(parts) * 50) == 4_828
    parts = parts_of(logs, dict.fromkeys(("p0", "p20000"), Kind.OBJECT))
    assert [need.command for need in mode_needs(parts)] == ["woodpecker cluster mode pinned"]
    assert transfer_per_month(parts) == 0
