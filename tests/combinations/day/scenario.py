"""A user's whole day, with exact expectations at every step.

Features that work alone often fail in combination, so this does what one user might do in a day, on
real processes:

1. It creates a topic, produces and consumes.
2. It reads with a consumer group in each group protocol, with a subscription, and with a shared
   subscription that has dead letters.
3. It lists, describes and resets them.
4. It trims the topic and adds a partition.
5. It restarts the service, mirrors it to a standby, backs it up, and restores the backup beside the
   running original.
6. It lifts the topic's protection, deletes it, and brings it back from the backup.

The scenario checks that every message arrives once, that the messages of each key stay in order,
and that every reported lag is exact. After the larger changes, it also copies the topic into an
Iceberg table (``lake.py``). ``table.py`` lists what varies between runs.
"""

import copy
import itertools
import os
import time
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

from tests.combinations.day import lake
from tests.combinations.day.clients.base import STEPS, Login, Reason, refused
from tests.combinations.day.clients.cli import CliClient
from tests.combinations.day.feature import Feature
from tests.combinations.day.positions import Group, Queue, Subscription, by_key
from tests.combinations.day.standby import mirror_to_a_standby
from tests.combinations.day.table import CHOICES, STAND_INS
from tests.combinations.day.topics import NEIGHBOUR, TOPIC, Topic

# These keys reach every partition of a topic that has two or three.
KEYS = [f"customer-{number}" for number in range(8)]
# Moved keys lose their order in a queue or a group. These new ones reach each of up to four partitions.
LATER_KEYS = [f"guest-{number}" for number in range(8)]
WAVE = 64
PAYLOAD_BYTES = 250


def live(day):
    """The scenario."""
    for step in (
        start,
        create,
        produce_and_consume,
        read_on_through_a_disturbance,
        reset,
        trim,
        add_a_partition,
        restart,
        mirror_to_a_standby,
        back_up_and_restore,
        send_dead_letters_back,
        delete,
        bring_the_topic_back,
        return_to_the_original,
    ):
        began = time.monotonic()
        step(day)
        print(f"{step.__name__}: {time.monotonic() - began:.1f} s")  # noqa: T201  shown on failure


def start(day):
    lake.configure(day)
    for feature in day.features:
        feature.prepare(day)
    day.service = day.new_service("original")
    day.service.location.create()
    for feature in day.features:
        feature.provision(day)
    day.service.start()
    for feature in day.features:
        feature.configure(day)


def create(day):
    assert day.client.topics() == [*day.others]
    day.client.create(TOPIC, day.topic)
    day.client.create(NEIGHBOUR, Topic())
    with refused(Reason.EXISTS):
        day.client.create(TOPIC, day.topic)
    assert day.client.consume(TOPIC) == []
    day.shell.run("channel", "alter", TOPIC, "--protected")


def produce_and_consume(day):
    day.produce(NEIGHBOUR, count=3)
    day.produce(TOPIC)
    day.read(WAVE // 3)
    day.check_everything()


def read_on_through_a_disturbance(day):
    day.noon, day.before_noon = datetime.now(UTC), len(day.sent[TOPIC])
    for feature in day.features:
        feature.disturb(day)
    day.service.disturb(day)
    # Answers may be late while leaders change, but never wrong.
    for position in reversed(day.positions):
        position.assert_lag(day.client)
    day.produce(TOPIC)
    day.read(WAVE)
    day.check_messages_and_lags()
    lake.copy_to_the_table(day)


def reset(day):
    sent = day.sent[TOPIC]
    for target, unread in (("latest", []), ("earliest", sent), (day.noon, sent[day.before_noon :])):
        # One reset is enough for the queue, because the console starts a process for each.
        for position in day.positions if target is day.noon else day.positions[:-1]:
            position.reset(day.client, target)
            position.unread = list(unread)
            position.assert_lag(day.client)


def trim(day):
    """Every position stands at noon, so none of them loses a message."""
    day.client.trim(TOPIC, day.noon)
    del day.sent[TOPIC][: day.before_noon]
    day.assert_topic_is_whole(day.client)


def add_a_partition(day):
    """No consumer is connected, yet the subscription and the queue cover the new partition."""
    day.topic.partitions += 1
    for feature in day.features:
        feature.before_adding_a_partition(day)
    with refused(Reason.DENIED):
        day.client.add_partitions(TOPIC, day.topic.partitions)
    day.client.force_partitions(TOPIC, day.topic.partitions)
    day.keys = LATER_KEYS
    day.produce(TOPIC, count=len(day.keys))
    for position in day.positions:
        if isinstance(position, Subscription):
            position.assert_lag(day.client)


def restart(day):
    day.service.stop()
    day.service.start()
    day.produce(TOPIC)
    day.read(WAVE // 2)
    day.check_everything()


def back_up_and_restore(day):
    """The original keeps running, and the day continues on the restored copy."""
    backup = day.backup = day.backups.back_up(day)
    day.at_backup = day.fork()
    day.original = day.fork()
    day.original.produce(TOPIC, count=len(KEYS))

    day.service, day.is_restored = day.new_service("restored"), True
    day.shell.run("restore", backup, "--confirm-users")
    day.service.start()
    day.check_everything()
    day.produce(TOPIC)
    for position in day.positions:
        position.read(day.client, len(position.unread))
    day.check_messages_and_lags()
    lake.copy_to_the_table(day)


def send_dead_letters_back(day):
    """Those from before the backup go back too, and so does the first, whose original is trimmed."""
    if day.topic.compaction_lag_ms:
        return  # compaction removes others at times that the scenario does not know
    back, redrive = day.queue.dead, ("subscription", "redrive", TOPIC, Queue.name)
    done = day.shell.json(*redrive)
    assert (done["messages"], done["skipped"]) == (back, 0)
    assert day.shell.json(*redrive)["messages"] == 0
    assert day.queue.lags(day.client) == {Queue.name: back}


def delete(day):
    for position in day.positions:
        position.delete(day.client)
        assert position.lags(day.client) == {}
    with refused(Reason.DENIED):
        day.client.delete(TOPIC)
    day.shell.run("channel", "alter", TOPIC, "--no-protected")
    day.client.delete(TOPIC)
    assert day.client.topics() == [NEIGHBOUR, *day.others]
    with refused(Reason.NOT_FOUND):
        day.client.consume(TOPIC)

    # A new topic of the same name has nothing of the old one.
    day.client.create(TOPIC, day.topic)
    day.sent[TOPIC], day.positions = [], []
    day.produce(TOPIC, count=len(KEYS))
    day.check_messages_and_lags()
    with refused(Reason.DENIED):
        lake.run_sink(day)


def bring_the_topic_back(day):
    """It replaces its namesake in the running copy, with its subscription, group and queue."""
    with refused(Reason.EXISTS):
        day.shell.run("restore", day.backup, "--channel", TOPIC)
    day.client.delete(TOPIC)
    day.shell.run("restore", day.backup, "--channel", TOPIC)
    day.sent[TOPIC], day.positions = day.at_backup.sent[TOPIC], day.at_backup.positions
    day.check_messages_and_lags()
    day.produce(TOPIC, count=len(KEYS))
    day.read(len(KEYS))
    with refused(Reason.DENIED):
        day.client.delete(TOPIC)
    day.service.stop()


def return_to_the_original(day):
    """Nothing that was done to the copy has reached it."""
    day.original.check_messages_and_lags()
    day.original.service.stop()


class Day:
    """The state of one case: its service, its logins, and what the topics must hold.

    ``cleanup`` is an ExitStack that ends with the test, and ``fixture`` returns a fixture by name.
    """

    def __init__(self, case, directory, cleanup, fixture):
        self.case = case
        self.directory = directory
        self.cleanup = cleanup
        self.fixture = fixture
        chosen = {choice: CHOICES[choice][name] for choice, name in case.items()}
        self._make_service = chosen.pop("service")
        del chosen["client"]
        features = {choice: make() for choice, make in chosen.items()}
        self.features: list[Feature] = list(features.values())
        self.topic, self.store = features["topic"], features["store"]
        self.backups = features["backup"]
        self.user = self.operator = Login()
        self.reader = None  # a login that may only read, if there are users
        self.others = {}  # the channels that features check themselves, with their partitions
        self.service = None
        self.is_restored = False
        self.keys = KEYS
        self.sent = {TOPIC: [], NEIGHBOUR: []}
        self.in_table = []
        self.positions = [Subscription(), Group(), Queue()]
        self._numbers = itertools.count()

    def patch(self, name):
        """Let all processes that start from now on run this file of ``patches`` first."""
        monkeypatch, folder = self.fixture("monkeypatch"), Path(__file__).with_name("patches")
        monkeypatch.setenv("PYTHONPATH", str(folder), prepend=os.pathsep)
        monkeypatch.setenv("DAY_PATCHES", name, prepend=" ")

    def new_service(self, name):
        """A service on a new store. It does not run yet."""
        flags = [flag for feature in self.features for flag in feature.flags]
        service = self._make_service(self.directory / name, self.store.location(self, name), flags)
        self.cleanup.callback(service.close)
        return service

    def fork(self):
        """A day on the same service, whose expectations are independent of this one's from now on."""
        other = copy.copy(self)
        other.sent, other.positions = copy.deepcopy((self.sent, self.positions))
        return other

    @property
    def queue(self):
        return self.positions[-1]

    @property
    def shell(self):
        """The operator's command line."""
        return CliClient(self.service, self.operator)

    @property
    def client(self):
        return self.client_of(self.user)

    def client_of(self, login):
        """The case's client, with a stand-in for each step that it cannot do."""
        own = self.case["client"]
        doers = {step: other for other, steps in STAND_INS[own].items() for step in steps}
        made = {name: make(self.service, login) for name, make in CHOICES["client"].items()}
        return SimpleNamespace(
            **{step: getattr(made[doers.get(step, own)], step) for step in STEPS}
        )

    def produce(self, name, count=WAVE, size=PAYLOAD_BYTES):
        numbers = itertools.islice(self._numbers, count)
        messages = [
            (self.keys[n % len(self.keys)], f"order {n} ".ljust(size, ".")) for n in numbers
        ]
        self.client.produce(name, messages)
        self.sent[name] += messages
        if name == TOPIC:
            for position in self.positions:
                position.unread += messages

    def read(self, count):
        for position in self.positions:
            position.read(self.client, count)

    def assert_topic_is_whole(self, client, name=TOPIC):
        assert by_key(client.consume(name)) == by_key(self.sent[name])

    def check_messages_and_lags(self):
        assert self.client.topics() == [TOPIC, NEIGHBOUR, *self.others]
        for name in self.sent:
            self.assert_topic_is_whole(self.client, name)
        for position in self.positions:
            position.assert_lag(self.client)

    def check_what_the_operator_sees(self):
        for found in self.shell.json("channel", "list", "--sizes"):
            if found["name"] in self.others:
                continue
            # The count includes aborted messages and markers, until the archive has dropped them.
            assert len(self.sent[found["name"]]) <= found["messages"] <= found["offsets"]
        assert TOPIC in self.shell.run("channel", "describe", TOPIC)
        assert Subscription.name in self.shell.run("subscription", "list", TOPIC)
        assert TOPIC in self.shell.run("group", "describe", Group.name)

    def check_nothing_needs_repair(self):
        found = self.shell.json("repair", "--yes")
        assert found == {
            "applied": False,
            "changes": [],
            "unknown": [],
            "problems": [],
            "holds": [],
            "warnings": [],
        }

    def check_everything(self):
        for feature in self.features:
            feature.check(self)
        self.service.check(self)
        self.check_nothing_needs_repair()
        self.queue.reject_one(self)
        self.check_what_the_operator_sees()
        exported = CliClient(self.service, self.user).table(TOPIC)
        assert by_key(exported) == by_key(self.sent[TOPIC])
        lake.copy_to_the_table(self)
        self.check_messages_and_lags()
