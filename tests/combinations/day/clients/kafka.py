"""The day's steps through Kafka's protocol, with librdkafka."""

import logging
import time
from contextlib import closing, contextmanager

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AclBinding,
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from tests.combinations.day.clients.base import TIMEOUT_S, Client, Reason, Refused

REASONS = {
    KafkaError._AUTHENTICATION: Reason.DENIED,
    KafkaError.TOPIC_AUTHORIZATION_FAILED: Reason.DENIED,
    KafkaError.TOPIC_DELETION_DISABLED: Reason.DENIED,
    KafkaError.GROUP_AUTHORIZATION_FAILED: Reason.DENIED,
    KafkaError.CLUSTER_AUTHORIZATION_FAILED: Reason.DENIED,
    KafkaError.INVALID_REQUEST: Reason.DENIED,
    KafkaError.UNKNOWN_TOPIC_OR_PART: Reason.NOT_FOUND,
    KafkaError.TOPIC_ALREADY_EXISTS: Reason.EXISTS,
    KafkaError.POLICY_VIOLATION: Reason.QUOTA,
}
# librdkafka's admin calls leave it to the program to ask again while leaders change.
TRANSIENT = {
    KafkaError._TRANSPORT,
    KafkaError._TIMED_OUT,
    KafkaError._NOENT,  # none of the partitions has a leader just now
    KafkaError.LEADER_NOT_AVAILABLE,
    KafkaError.NOT_LEADER_FOR_PARTITION,
    KafkaError.NOT_COORDINATOR,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
}
ATTEMPT_S = 5

# pytest shows it if a case fails. It tells what a consumer that got no messages was waiting for.
_group_log = logging.getLogger(__name__)
_group_log.setLevel(logging.DEBUG)


@contextmanager
def _refusals():
    try:
        yield
    except KafkaException as error:
        if error.args[0].code() in REASONS:
            raise Refused(REASONS[error.args[0].code()], error) from error
        raise


def _check(error):
    if error:
        raise KafkaException(error)


def _result(futures):
    (future,) = futures.values()
    return future.result()


def _pair(message):
    return message.key().decode(), message.value().decode()


def _partitions(admin, name):
    topic = admin.list_topics(timeout=ATTEMPT_S).topics.get(name)
    _check(KafkaError(KafkaError.UNKNOWN_TOPIC_OR_PART) if topic is None else topic.error)
    return sorted(topic.partitions)


def _offsets(admin, name, position):
    """The offset of a position in each partition."""
    if isinstance(position, str):
        spec = getattr(OffsetSpec, position)()
    else:
        spec = OffsetSpec.for_timestamp(int(position.timestamp() * 1000))
    asked = {TopicPartition(name, number): spec for number in _partitions(admin, name)}
    found = admin.list_offsets(asked, request_timeout=ATTEMPT_S)
    return {place.partition: future.result().offset for place, future in found.items()}


class KafkaClient(Client):
    def __init__(self, service, login, mechanism="SCRAM-SHA-256"):
        super().__init__(service, login)
        self._mechanism = mechanism

    def set_up_reader(self, user, password, prefix, denied):
        """Set a password for SCRAM-SHA-512, and allow reading all topics of a prefix but one."""
        acls = [
            AclBinding("TOPIC", prefix, "PREFIXED", f"User:{user}", "*", "READ", "ALLOW"),
            AclBinding("GROUP", "*", "LITERAL", f"User:{user}", "*", "DESCRIBE", "ALLOW"),
            AclBinding("TOPIC", denied, "LITERAL", f"User:{user}", "*", "ALL", "DENY"),
        ]
        info = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096)
        change = UserScramCredentialUpsertion(user, info, password.encode())

        def work(admin):
            futures = admin.create_acls(acls) | admin.alter_user_scram_credentials([change])
            return [future.result() for future in futures.values()]

        self._ask(work)

    def racks(self):
        """Return the rack of each broker, by its address."""
        found = self._ask(lambda admin: admin.describe_cluster(request_timeout=ATTEMPT_S).result())
        return {f"{node.host}:{node.port}": node.rack for node in found.nodes}

    def _options(self):
        options = {"bootstrap.servers": ",".join(self.addresses("kafka")), "log_level": 0}
        protocol = "plaintext"
        if self.login.tls:
            protocol, options["ssl.ca.location"] = "ssl", str(self.login.tls.ca_file)
        if self.login.key or self.login.secret:
            credential = self.login.key or f"_cluster:{self.login.secret}"
            options["sasl.username"], options["sasl.password"] = credential.split(":", 1)
            protocol, options["sasl.mechanism"] = f"sasl_{protocol}", self._mechanism
        elif self.login.token:
            options |= {f"sasl.oauthbearer.{name}": value for name, value in self.login.oidc}
            protocol, options["sasl.mechanism"] = f"sasl_{protocol}", "OAUTHBEARER"
        return options | {"security.protocol": protocol}

    def _change(self, work):
        """An admin call that is sent once, because a second one would get another answer."""
        admin = AdminClient(self._options() | {"socket.timeout.ms": TIMEOUT_S * 1000})
        with _refusals():
            return _result(work(admin))

    def _ask(self, work):
        """Admin calls that may be repeated."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            errors = []
            admin = AdminClient(self._options() | {"error_cb": errors.append})
            with _refusals():
                try:
                    return work(admin)
                except KafkaException as error:
                    # A failed login is reported only to the callback.
                    admin.poll(0)
                    _check(next((one for one in errors if one.code() in REASONS), None))
                    if error.args[0].code() not in TRANSIENT or time.monotonic() > deadline:
                        raise
                    print(f"asking again after {error}")  # noqa: T201  shown on failure
            time.sleep(0.2)

    def _consumer(self, group, **more):
        options = {"group.id": group, "enable.auto.commit": False, "fetch.wait.max.ms": 100}
        options |= {"debug": "cgrp", "log_level": 7, "logger": _group_log}
        return closing(Consumer(self._options() | options | more))

    def create(self, name, topic):
        config = {"woodpecker.own.log": "true"} if topic.own_log else {}
        config |= {"woodpecker.mode": topic.mode} if topic.mode else {}
        config |= {"retention.ms": str(topic.retention_s * 1000)} if topic.retention_s else {}
        if topic.compaction_lag_ms:
            config["cleanup.policy"] = "compact"
            config["min.compaction.lag.ms"] = str(topic.compaction_lag_ms)
        new = NewTopic(name, topic.partitions, config=config)
        self._change(lambda admin: admin.create_topics([new]))

    def topics(self):
        return self._ask(lambda admin: sorted(admin.list_topics(timeout=ATTEMPT_S).topics))

    def describe(self, name):
        def work(admin):
            settings = _result(admin.describe_configs([ConfigResource("topic", name)]))
            retention_ms = int(settings["retention.ms"].value)
            return len(_partitions(admin, name)), None if retention_ms < 0 else retention_ms / 1000

        return self._ask(work)

    def produce(self, name, messages):
        # Small batches put several requests in flight. Native producers use the same partitioner.
        options = {"enable.idempotence": True, "batch.num.messages": 5}
        producer = Producer(self._options() | options | {"partitioner": "murmur2_random"})
        outcomes = []
        with _refusals():
            for key, payload in messages:
                producer.produce(name, payload, key, on_delivery=lambda e, _: outcomes.append(e))
            assert producer.flush(TIMEOUT_S) == 0
            for error in outcomes:
                _check(error)
        assert len(outcomes) == len(messages)

    def consume(self, name):
        left, found = set(self._ask(lambda admin: _partitions(admin, name))), []
        with _refusals(), self._consumer("unused", **{"enable.partition.eof": True}) as reader:
            reader.assign([TopicPartition(name, number, OFFSET_BEGINNING) for number in left])
            while left:
                message = reader.poll(TIMEOUT_S)
                assert message is not None, f"partitions {left} do not end"
                if message.error() and message.error().code() == KafkaError._PARTITION_EOF:
                    left.discard(message.partition())
                else:
                    _check(message.error())
                    found.append(_pair(message))
        return found

    def add_partitions(self, name, count):
        self._change(lambda admin: admin.create_partitions([NewPartitions(name, count)]))

    def trim(self, name, position):
        def delete_records(admin):
            places = [TopicPartition(name, *at) for at in _offsets(admin, name, position).items()]
            for future in admin.delete_records(places).values():
                future.result()

        def set_policy(admin, policy):
            entry = ConfigEntry(
                "cleanup.policy", policy, incremental_operation=AlterConfigOpType.SET
            )
            topic = ConfigResource("topic", name, incremental_configs=[entry])
            admin.incremental_alter_configs([topic])[topic].result()

        def work(admin):
            topic = ConfigResource("topic", name)
            if admin.describe_configs([topic])[topic].result()["cleanup.policy"].value != "compact":
                delete_records(admin)
                return
            # As in Kafka, the policy must allow the deletion.
            set_policy(admin, "compact,delete")
            delete_records(admin)
            set_policy(admin, "compact")

        self._ask(work)

    def delete(self, name):
        self._change(lambda admin: admin.delete_topics([name]))

    def read_in_group(self, name, group, count, protocol):
        found, options = [], {"auto.offset.reset": "earliest", "group.protocol": protocol}
        with _refusals(), self._consumer(group, **options) as member:
            member.subscribe([name])
            # Partitions from which it reads nothing get an offset too, so that they count as lag.
            offsets = self._ask(lambda admin: _offsets(admin, name, "earliest"))
            offsets |= self._ask(lambda admin: _committed(admin, group))
            while len(found) < count:
                message = member.poll(TIMEOUT_S)
                assert message is not None, f"only {len(found)} of {count} messages came"
                _check(message.error())
                found.append(_pair(message))
                offsets[message.partition()] = message.offset() + 1
            places = [TopicPartition(name, *place) for place in offsets.items()]
            for place in member.commit(offsets=places, asynchronous=False):
                _check(place.error)
        return found

    def group_lags(self):
        def lag(admin, group):
            places = _places(admin, group)
            ends = {name: _offsets(admin, name, "latest") for name in {p.topic for p in places}}
            return sum(ends[place.topic][place.partition] - place.offset for place in places)

        def work(admin):
            listed = admin.list_consumer_groups(request_timeout=ATTEMPT_S).result()
            for error in listed.errors:
                _check(error)
            return {group.group_id: lag(admin, group.group_id) for group in listed.valid}

        return self._ask(work)

    def reset_group(self, name, group, position):
        def work(admin):
            places = [TopicPartition(name, *at) for at in _offsets(admin, name, position).items()]
            asked = [ConsumerGroupTopicPartitions(group, places)]
            for place in _result(admin.alter_consumer_group_offsets(asked)).topic_partitions:
                _check(place.error)

        self._ask(work)

    def delete_group(self, group):
        self._change(lambda admin: admin.delete_consumer_groups([group]))


def _places(admin, group):
    asked = [ConsumerGroupTopicPartitions(group)]
    return _result(admin.list_consumer_group_offsets(asked)).topic_partitions


def _committed(admin, group):
    return {place.partition: place.offset for place in _places(admin, group)}
