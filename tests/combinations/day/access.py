"""The values of the choice "access"."""

import asyncio
import time
from dataclasses import replace
from functools import partial

import pytest
from tests.combinations.day.clients.base import Login, Reason, Refused, refused
from tests.combinations.day.clients.kafka import KafkaClient
from tests.combinations.day.feature import Feature
from tests.combinations.day.topics import NEIGHBOUR, TOPIC, Topic
from tests.kit.servers.certificates import make_certificates
from tests.kit.servers.oidc import OidcServer, install_oidc_provider

PASSWORD = "chosen by the reader"


class Secret(Feature):
    def prepare(self, day):
        day.user = day.operator = Login(secret="the secret of this cluster")
        file = day.directory / "secret"
        file.touch(0o600)
        file.write_text(day.operator.secret)
        self.flags = ("--secret-file", str(file))

    def check(self, day):
        stranger = day.client_of(Login(secret="the secret of another cluster"))
        with refused(Reason.DENIED):
            stranger.topics()


class UsersWithTls(Feature):
    """The day's user has every permission on ``shop.*`` and none beyond.

    The reader has ACLs instead of grants, and Kafka's tools have set them and a password.
    """

    def prepare(self, day):
        files = make_certificates(day.directory / "certificates")
        self.flags = (
            *("--tls-ca", str(files.ca_file)),
            *("--tls-cert", str(files.server_certificate_file)),
            *("--tls-key", str(files.server_key_file)),
            *("--http-tls", "on"),
        )
        day.operator = Login(tls=files)

    def add_user(self, day, name, *grants):
        key = day.shell.json("user", "add", name, *grants)["credential"]
        return replace(day.operator, key=key)

    def provision(self, day):
        add = partial(self.add_user, day)
        day.user = add("shop", "--read", "shop.*", "--write", "shop.*", "--manage", "shop.*")
        day.reader = add("reader")
        self._outsider = add("outsider", "--read", "hr.*", "--write", "hr.*", "--manage", "hr.*")

    def configure(self, day):
        admin = Login(secret=day.shell.run("cluster", "secret").strip(), tls=day.operator.tls)
        # The reader's key keeps working, because the day's clients use it with SCRAM-SHA-256.
        KafkaClient(day.service, admin).set_up_reader("reader", PASSWORD, "shop.", NEIGHBOUR)

    def check(self, day):
        for server in day.service.alive:
            assert day.service.url(server).startswith("https://")
            assert b"woodpecker_" in day.service.page(server, "/metrics")
        login = replace(day.operator, key=f"reader:{PASSWORD}")
        assert KafkaClient(day.service, login, "SCRAM-SHA-512").topics() == [TOPIC, *day.others]
        reader = day.client_of(day.reader)
        assert reader.topics() == [TOPIC, *day.others]
        day.assert_topic_is_whole(reader)
        with refused(Reason.DENIED):
            reader.produce(TOPIC, [("intruder", "must not be written")])
        with refused(Reason.DENIED):
            reader.delete(TOPIC)
        with refused(Reason.DENIED):
            reader.create("shop.forbidden", Topic())

        outsider = day.client_of(self._outsider)
        assert outsider.topics() == []
        assert outsider.group_lags() == {}
        with refused(Reason.NOT_FOUND):
            outsider.consume(TOPIC)
        with refused(Reason.NOT_FOUND):
            outsider.subscription_lags(TOPIC)
        # The check of the lags that follows finds out whether a refused reset has moved the readers all the same.
        for position in day.positions:
            with refused(Reason.NOT_FOUND, Reason.DENIED):
                position.reset(outsider, "latest")


class OAuth(UsersWithTls):
    """The same users have no keys, and log in with the tokens of a real issuer."""

    def prepare(self, day):
        super().prepare(day)
        library = asyncio.run(install_oidc_provider())
        self._issuer = OidcServer(day.directory / "oidc", library, ["shop", "reader", "outsider"])
        day.cleanup.callback(lambda: asyncio.run(self._issuer.kill()))
        asyncio.run(self._issuer.start())
        self.flags += tuple(self._issuer.flags)

    def add_user(self, day, name, *grants):
        day.shell.json("user", "add", name, "--no-key", *grants)
        return self.login_of(day, name)

    def login_of(self, day, name):
        oidc = (
            ("method", "oidc"),
            ("token.endpoint.url", self._issuer.token_url),
            ("client.id", name),
            ("client.secret", self._issuer.SECRET),
        )
        return replace(day.operator, token=self._issuer.token(name), oidc=oidc)


class OAuthGroups(OAuth):
    """The day's user and the outsider are not stored, and have the grants of their groups.

    One ACL lets the reader's group write to the topic, and another one denies that.
    """

    def prepare(self, day):
        super().prepare(day)
        self.flags += ("--oauth-groups-claim", "groups")
        teams = {name: ["staff", f"team of {name}"] for name in ("shop", "reader", "outsider")}
        self._issuer.set_groups(teams)

    def add_user(self, day, name, *grants):
        group = f"Group:team of {name}"
        for flag, names in zip(grants[::2], grants[1::2], strict=True):
            day.shell.run("user", "grant", group, flag.removeprefix("--"), names)
        if not grants:
            day.shell.run("acl", "add", group, "write", "topic", "shop.*", "--deny")
            day.shell.run("acl", "add", group, "write", "topic", TOPIC)
        return self.login_of(day, name)


class Quota(Feature):
    """Each wave of the day has more bytes than a second allows, so its producer is slowed down.

    Its readers take turns too, because a wave is more than they may read at once. The quota allows
    only the mode of the day's topic, if that has one.
    """

    RATE, READ_RATE = 10_000, 100_000

    def provision(self, day):
        # Each partition counts as a channel, so the day's channels just fit.
        channels = day.topic.partitions + 1 + sum(day.others.values())
        limits = f"--rate={self.RATE}B/s", f"--channels={channels}"
        limits += f"--read-rate={self.READ_RATE}B/s", f"--modes={day.topic.mode or 'none'}"
        day.shell.run("quota", "set", "shop.*", *limits)

    def configure(self, day):
        # The topic has chosen its mode only now.
        if day.topic.mode:
            self.provision(day)

    def before_adding_a_partition(self, day):
        with refused(Reason.QUOTA):
            day.client.add_partitions(TOPIC, day.topic.partitions)
        self.provision(day)

    def check(self, day):
        with refused(Reason.QUOTA):
            day.client.create("shop.third", Topic())
        forbidden = Topic()
        forbidden.mode = "quorum" if day.topic.mode == "object" else "object"
        with pytest.raises(Refused, match="lets a channel choose"):
            day.client.create("shop.third", forbidden)
        # A member that has just taken the log over knows nothing of what was written before.
        assert any(self._is_slowed_down(day) for _ in range(3))
        began = time.monotonic()
        for _ in range(2):
            day.assert_topic_is_whole(day.client, NEIGHBOUR)
        # Whatever the batches are, the first reading must be paid for before the second begins.
        size = sum(len(payload) for _, payload in day.sent[NEIGHBOUR])
        assert time.monotonic() - began > size / self.READ_RATE - 0.15

    def _is_slowed_down(self, day):
        """A second's worth is free and one batch may be of any size, but a second such one waits."""
        began = time.monotonic()
        for _ in range(2):
            day.produce(NEIGHBOUR, count=1, size=3 * self.RATE)
        # This is a lower bound, which a busy machine cannot break.
        return time.monotonic() - began > 1.9
