"""The step that mirrors the day's topics to a second service, and promotes them twice."""

from tests.combinations.day.clients.cli import CliClient
from tests.combinations.day.clients.kafka import KafkaClient
from tests.combinations.day.positions import Group
from tests.combinations.day.services import Standalone
from tests.combinations.day.topics import NEIGHBOUR, TOPIC


def mirror_to_a_standby(day):
    """The standby is one process, with the same kind of store and the same secret or TLS."""
    flags = [flag for feature in day.features for flag in feature.flags]
    standby = Standalone(day.directory / "standby", day.store.location(day, "standby"), flags)
    day.cleanup.callback(standby.close)
    day.fixture("monkeypatch").setenv("XDG_STATE_HOME", str(day.directory))
    standby.start()
    options = KafkaClient(day.service, day.user)._options()
    file = day.directory / "source.properties"
    wanted = [key for key in options if key.startswith(("bootstrap", "security", "sasl", "ssl"))]
    file.write_text("".join(f"{key}={options[key]}\n" for key in wanted))
    shell = CliClient(standby, day.operator)
    # The standby has no journals.
    modes = ["--no-modes"] if day.topic.mode == "quorum" else []
    shell.run("mirror", "run", "--topics", "shop.*", "--client-config", str(file), "--once", *modes)
    # The day's subscriptions and replicas go on in the source.
    left = [f"subscriptions:{TOPIC}", *(f"snapshots:{name}" for name in day.others)]
    promote = ["mirror", "promote", "shop.*", "--watch=0s", *(f"--allow={key}" for key in left)]
    shell.run(*promote)
    reverted = shell.json("mirror", "revert", "shop.*")["topics"]
    assert [one["action"] for one in reverted] == ["revert"] * (2 + len(day.others))
    promoted = shell.json(*promote)["topics"]
    assert [one["topic"] for one in promoted] == [TOPIC, NEIGHBOUR, *day.others]
    for name in day.sent:
        day.assert_topic_is_whole(shell, name)
    assert shell.describe(TOPIC) == (day.topic.partitions, day.topic.retention_s)
    (group,) = (one for one in day.positions if isinstance(one, Group))
    group.assert_lag(shell)
    standby.stop()
