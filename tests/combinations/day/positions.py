"""The three ways to keep a position in the topic, each with the messages that it has yet to read."""

from tests.combinations.day.clients.python import BlockingClient
from tests.combinations.day.topics import NEIGHBOUR, TOPIC


def by_key(messages):
    """The payloads of each key in their order, which is all the order that a topic promises."""
    found = {}
    for key, payload in messages:
        found.setdefault(key, []).append(payload)
    return found


class Position:
    name: str

    def __init__(self):
        self.unread = []

    def read(self, client, count):
        """Read some messages, which must be the oldest unread ones of their keys."""
        found = self._read(client, count)
        assert len(found) == count
        unread = by_key(self.unread)
        for key, payloads in by_key(found).items():
            assert payloads == unread.get(key, [])[: len(payloads)], f"{self.name}, key {key}"
        self.unread = [message for message in self.unread if message not in found]

    def assert_lag(self, client):
        assert self.lags(client) == {self.name: len(self.unread)}


class Subscription(Position):
    name = "mailer"

    def _read(self, client, count):
        return client.read_in_subscription(TOPIC, self.name, count)

    def lags(self, client):
        return {
            name: lag for name, lag in client.subscription_lags(TOPIC).items() if name == self.name
        }

    def reset(self, client, position):
        client.reset_subscription(TOPIC, self.name, position)

    def delete(self, client):
        client.delete_subscription(TOPIC, self.name)


class Queue(Subscription):
    """A shared subscription, ordered by key, whose dead letters go to the neighbour."""

    name = "packers"
    dead = 0

    def _read(self, client, count):
        return client.read_in_queue(TOPIC, self.name, count)

    def reject_one(self, day):
        """The count of dead letters survives everything, so it shows when this one has arrived."""
        self.dead += 1
        message = BlockingClient(day.service, day.user).reject(
            TOPIC, self.name, NEIGHBOUR, self.dead
        )
        assert message[1] == by_key(self.unread)[message[0]][0]
        self.unread.remove(message)
        day.sent[NEIGHBOUR].append(message)
        found = day.shell.json("subscription", "describe", TOPIC, self.name)["queue"]
        assert (found["dead"], found["dead_letters"]) == (self.dead, NEIGHBOUR)
        assert found["waiting"] + found["running"] == len(self.unread)


class Group(Position):
    name = "shop.billing"
    # The group is empty between two reads, so it can change its protocol each time.
    protocol = "classic"

    def _read(self, client, count):
        self.protocol = "consumer" if self.protocol == "classic" else "classic"
        return client.read_in_group(TOPIC, self.name, count, self.protocol)

    def lags(self, client):
        return client.group_lags()

    def reset(self, client, position):
        client.reset_group(TOPIC, self.name, position)

    def delete(self, client):
        client.delete_group(self.name)
