"""What all clients of the day have in common.

A client is made for one service and one login, and each of its steps connects anew. A message is a
pair of key and payload, both text. A position to reset to is "earliest", "latest" or a datetime.
"""

import enum
from contextlib import contextmanager
from dataclasses import dataclass

import pytest
from tests.kit.servers.certificates import Certificates

TIMEOUT_S = 120

STEPS = (
    "create",  # (name, topic)
    "topics",  # () -> the sorted names
    "describe",  # (name) -> (partitions, retention in seconds or None)
    "produce",  # (name, messages)
    "consume",  # (name) -> all messages
    "add_partitions",  # (name, the new number of partitions)
    "force_partitions",  # the same while an ordered queue has unfinished jobs
    "trim",  # (name, position)
    "delete",  # (name)
    "read_in_subscription",  # (name, subscription, count) -> messages, which are acknowledged
    "read_in_queue",  # the same in a shared subscription that is ordered by key
    "subscription_lags",  # (name) -> the number of unread messages by subscription
    "reset_subscription",  # (name, subscription, position)
    "delete_subscription",  # (name, subscription)
    "read_in_group",  # (name, group, count, protocol) -> messages, which are committed
    "group_lags",  # () -> the number of unread messages by group
    "reset_group",  # (name, group, position)
    "delete_group",  # (group)
)


@dataclass(frozen=True)
class Login:
    secret: str | None = None
    key: str | None = None
    token: str | None = None
    oidc: tuple[tuple[str, str], ...] = ()  # how a Kafka client gets the same user's tokens
    tls: Certificates | None = None

    @property
    def settings(self):
        """As keyword arguments of ``connect``, and in capitals as environment variables."""
        found = {"secret": self.secret, "key": self.key, "token": self.token}
        if self.tls:
            found["tls_ca"] = str(self.tls.ca_file)
            found["tls_cert"] = str(self.tls.client_certificate_file)
            found["tls_key"] = str(self.tls.client_key_file)
        return {name: value for name, value in found.items() if value}


class Client:
    def __init__(self, service, login):
        self.service = service
        self.login = login

    def addresses(self, kind):
        """Those of all servers, dead ones first: a client's settings do not change when one dies."""
        return [getattr(server, kind) for server in (*self.service.dead, *self.service.alive)]


class Reason(enum.Enum):
    DENIED = enum.auto()
    NOT_FOUND = enum.auto()
    EXISTS = enum.auto()
    QUOTA = enum.auto()


class Refused(Exception):
    """Each client turns the errors of its protocol into this one."""

    def __init__(self, reason, text):
        super().__init__(f"{reason.name}: {text}")
        self.reason = reason


@contextmanager
def refused(*reasons):
    with pytest.raises(Refused) as caught:
        yield
    assert caught.value.reason in reasons, caught.value


def position_text(position):
    """As the command line and the HTTP API take it."""
    return position if isinstance(position, str) else position.isoformat()
