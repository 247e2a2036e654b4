"""Moves from older versions of Kafka, from a cluster that restarts, and through OAUTHBEARER."""

import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from confluent_kafka import Producer, TopicPartition, admin
from tests.combinations.day.services import Standalone
from tests.combinations.day.stores import Location
from tests.kafka.source_cluster import SourceCluster, tls_settings
from tests.kafka.test_mirror import (
    LIVE,
    PAID,
    PARTITIONS,
    TIMEOUT_S,
    consumer_of,
    contents,
    results,
    until,
)
from tests.kit.servers.certificates import make_certificates
from tests.kit.servers.member import WOODPECKER
from tests.processes import running
from tests.unit.cli.kit import Cli
from tests.unit.tools.mirror.token_kit import JAVA, LIBRDKAFKA, OAUTH, SECRET, a_token_endpoint

pytestmark = pytest.mark.timeout(900)

COMMITTED = [40, 17, 0]
AUTHORIZERS = {
    "2.1.1": "kafka.security.auth.SimpleAclAuthorizer",
    "2.8.2": "kafka.security.authorizer.AclAuthorizer",
    "3.7.2": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
}
WITH_ACLS = "authorizer.class.name={}\nsuper.users=User:ANONYMOUS\n"
WITH_TOKENS = f"""listener.name.client.sasl.enabled.mechanisms=OAUTHBEARER
listener.name.client.oauthbearer.sasl.jaas.config={OAUTH}.OAuthBearerLoginModule required \
    unsecuredLoginStringClaim_sub="broker" unsecuredValidatorRequiredScope="kafka";
connections.max.reauth.ms=8000
"""


@pytest.fixture
def cleanup(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with ExitStack() as stack:
        yield stack


class Move:
    """Fills a source, and runs a mirror of it."""

    def __init__(self, source, directory, cleanup, user=None):
        self.source, self.cleanup = cleanup.enter_context(source).start(), cleanup
        self.log, self.numbers, self.acknowledged = directory / "mirror.log", itertools.count(), []
        self.service = Standalone(directory, Location(str(directory / "store")), ())
        cleanup.callback(self.service.close)
        self.service.location.create()
        self.cli, self.login = Cli(self.service.location.store), {}
        if user:
            key = self.cli.json("user", "add", user)["credential"].rpartition(":")[2]
            self.login = {
                "security.protocol": "SASL_PLAINTEXT",
                "sasl.mechanism": "SCRAM-SHA-256",
                "sasl.username": user,
                "sasl.password": key,
            }
        self.service.start()
        self.ours = self.service.servers[0].kafka
        self.producer = self.producer_with({"enable.idempotence": True, "compression.type": "lz4"})

    def producer_with(self, options):
        return Producer({"bootstrap.servers": self.source.plain, "log_level": 0} | options)

    def send(self, topic, count, producer=None):
        def note(error, message):
            self.acknowledged.append(error or (topic, message.partition(), message.offset()))

        producer = self.producer if producer is None else producer
        for n in itertools.islice(self.numbers, count):
            number = n % PARTITIONS[topic]
            producer.produce(topic, f"order {n}", f"k{n}", number, note, headers={"n": str(n)})
        assert producer.flush(TIMEOUT_S) == 0

    def fill(self, replicas=1):
        topics = [admin.NewTopic(name, PARTITIONS[name], replicas) for name in (LIVE, PAID)]
        results(self.source.admin.create_topics(topics))
        self.send(LIVE, 300)
        payer = self.producer_with({"transactional.id": "payer"})
        payer.init_transactions(TIMEOUT_S)
        for number in range(6):
            payer.begin_transaction()
            self.send(PAID, 10, payer)
            (payer.commit_transaction if number % 3 else payer.abort_transaction)(TIMEOUT_S)
        with consumer_of(self.source.plain, "billing") as consumer:
            offsets = [TopicPartition(LIVE, *one) for one in enumerate(COMMITTED)]
            consumer.commit(offsets=offsets, asynchronous=False)

    def allow(self, *acls):
        results(self.source.admin.create_acls([admin.AclBinding(*one.split()) for one in acls]))

    def start_mirror(self, *words):
        argv = [
            *WOODPECKER,
            *self.service.location.flags,
            "mirror",
            "run",
            self.source.client,
            *words,
        ]
        self.mirror = self.cleanup.enter_context(
            running(argv, env=os.environ, stdout=self.log, stderr=self.log)
        )
        self.wait_for_more()

    def wait_for_more(self):
        """Wait until a message that is sent now has been copied in each partition."""
        self.send(LIVE, 3)
        end = next(self.numbers)

        def has_arrived():
            assert self.mirror.poll() is None, self.log.read_text()
            copied = self.cli("consume", LIVE).stdout
            return all(f"order {n}\n" in copied for n in range(end - 3, end))

        until(has_arrived)

    @contextmanager
    def under_load(self):
        is_done = threading.Event()

        def produce():
            while not is_done.wait(0.1):
                self.send(LIVE, 6)

        with ThreadPoolExecutor() as pool, ExitStack() as ending:
            ending.callback(pool.submit(produce).result)
            ending.callback(is_done.set)
            yield

    def promote(self, pattern, *words):
        def succeeds():
            done = self.cli("mirror", "promote", pattern, "--watch=1s", *words)
            print(done.output)  # noqa: T201  shown on failure
            return done.exit_code == 0

        until(succeeds)

    def finish(self, *words):
        self.promote("orders*", *words)
        assert self.mirror.wait(TIMEOUT_S) == 0
        assert "stopped" not in self.log.read_text()
        there = {topic: contents(self.source.plain, topic) for topic in (LIVE, PAID)}
        assert len(there[PAID]) == 40
        assert {(LIVE, *one) for one in there[LIVE]} == {
            one for one in self.acknowledged if one[0] != PAID
        }
        for topic, expected in there.items():
            assert contents(self.ours, topic, **self.login) == expected
        with consumer_of(self.ours, "billing", **self.login) as consumer:
            found = consumer.committed([TopicPartition(LIVE, at) for at in range(3)], TIMEOUT_S)
        assert [one.offset for one in found] == COMMITTED
        assert self.cli.json("channel", "describe", LIVE)["retention_age_s"] == 72 * 3600


USER = "team/orders"
USERS_ACLS = (
    f"topic orders prefixed User:{USER} * all allow",
    f"group * literal User:{USER} * read allow",
)


@pytest.mark.slow
@pytest.mark.parametrize("version", AUTHORIZERS)
def test_an_older_kafka_is_moved_across_its_restart(tmp_path, cleanup, version):
    source = SourceCluster(tmp_path, version, settings=WITH_ACLS.format(AUTHORIZERS[version]))
    move = Move(source, tmp_path, cleanup, USER)
    move.fill()
    move.allow(*USERS_ACLS)
    planned = move.cli("mirror", "run", source.client, "--acls", "--dry-run")
    assert planned.exit_code == 0, planned.output
    move.start_mirror("--acls")
    source.restart(0)
    move.wait_for_more()
    move.finish("--acls")


@pytest.mark.slow
def test_three_brokers_with_tls_restart_in_turn(tmp_path, cleanup):
    files = make_certificates(tmp_path)
    settings = tls_settings(files, tmp_path) + "ssl.client.auth=required\nmin.insync.replicas=2\n"
    source = SourceCluster(tmp_path, count=3, protocol="SSL", settings=settings)
    (tmp_path / "properties").write_text(
        f"security.protocol=SSL\nssl.ca.location={files.ca_file}\n"
        f"ssl.certificate.location={files.client_certificate_file}\n"
        f"ssl.key.location={files.client_key_file}\n"
    )
    move = Move(source, tmp_path, cleanup)
    move.fill(replicas=3)
    move.start_mirror(f"--client-config={tmp_path / 'properties'}")
    for number in range(3):
        with move.under_load():
            source.restart(number)
        move.wait_for_more()
    move.finish()


@pytest.mark.slow
def test_a_login_with_tokens_outlasts_them_and_a_promoted_topic_keeps_its_acls(tmp_path, cleanup):
    files, file = make_certificates(tmp_path), tmp_path / "properties"
    endpoint = cleanup.enter_context(a_token_endpoint(files))
    endpoint.lifetime_s = 20
    settings = tls_settings(files, tmp_path) + WITH_TOKENS + WITH_ACLS.format(AUTHORIZERS["3.7.2"])
    move = Move(
        SourceCluster(tmp_path, protocol="SASL_SSL", settings=settings), tmp_path, cleanup, USER
    )
    move.fill()
    move.allow(
        *USERS_ACLS,
        "topic orders prefixed User:mirror * read allow",
        "topic orders prefixed User:mirror * describe_configs allow",
        "group * literal User:mirror * describe allow",
        "broker kafka-cluster literal User:mirror * describe allow",
    )
    common = f"security.protocol=SASL_SSL\nssl.ca.location={files.ca_file}\n{endpoint.setting}"
    common += f"https.ca.location={files.ca_file}\n"
    words = "mirror", "run", move.source.client, f"--client-config={file}", "--acls", "--dry-run"
    for text, code, said in (
        (JAVA.replace(SECRET, "wrong"), 3, "invalid_client"),
        (JAVA.replace('"kafka"', '"mail"'), 3, "insufficient_scope"),
        (JAVA, 0, LIVE),
        (LIBRDKAFKA, 0, LIVE),
    ):
        file.write_text(common + text)
        done = move.cli(*words)
        assert (done.exit_code, said in done.output) == (code, True), done.output
    move.start_mirror(f"--client-config={file}", "--acls")
    issued = len(endpoint.issued)
    with move.under_load():
        until(lambda: len(endpoint.issued) >= issued + 2)
    assert "still trying" not in move.log.read_text()

    move.promote(PAID, "--acls")
    move.allow("topic orders. prefixed User:* * write deny", "topic * literal User:ann * all deny")
    until(lambda: f"copied ACL: deny ann to all topic '{LIVE}'" in move.log.read_text())
    assert {one["name"] for one in move.cli.json("acl", "list") if one["is_deny"]} == {LIVE}
    move.finish()
    move.send(PAID, 1, move.producer_with({"bootstrap.servers": move.ours} | move.login))
    assert move.acknowledged[-1][0] == PAID
    assert not [one for one in (SECRET, *endpoint.issued) if one in move.log.read_text()]
