"""The value "erased" of the choice "deletion"."""

import secrets

from tests.combinations.day.feature import Feature
from tests.combinations.day.topics import Topic
from tests.unit.streaming.erasure_kit import files_below, holding

CHANNEL = "private"


class Erased(Feature):
    """A neighbour of the day's topic is erased, and the rest of the day finds that topic whole."""

    def disturb(self, day):
        texts = [secrets.token_hex(12) for _ in range(4)]
        day.shell.create(CHANNEL, Topic(partitions=2))
        day.shell.produce(CHANNEL, [(text[:2], text) for text in texts])
        day.shell.run("channel", "delete", CHANNEL, "--yes", "--erase")
        assert holding(files_below(day.directory), [text.encode() for text in texts]) == []
