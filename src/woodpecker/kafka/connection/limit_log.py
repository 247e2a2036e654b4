"""Log lines about limits that Kafka clients hit. Clients retry fast, so repeats are left out."""

import logging

from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.wire.errors import Error

WINDOW_MS = 60_000
LINES_PER_WINDOW = 100
# Other errors are a normal part of the protocol, or are in the audit log.
LOGGED = frozenset(
    {
        Error.CORRUPT_MESSAGE,
        Error.INVALID_CONFIG,
        Error.INVALID_RECORD,
        Error.INVALID_TIMESTAMP,
        Error.INVALID_TOPIC_EXCEPTION,
        Error.MESSAGE_TOO_LARGE,
        Error.POLICY_VIOLATION,
    }
)

_log = logging.getLogger("woodpecker.kafka")


class LimitLog:
    """Writes one line a minute for each subject and error. All connections share one."""

    def __init__(self) -> None:
        self._written: set[tuple[str, Error]] = set()
        self._until_ms = 0.0

    def write(
        self, now_ms: float, session: KafkaConnectionState, topic: str, error: Error, reason: str
    ) -> None:
        """Log the refusal, unless it is routine or was logged within the last minute."""
        if error in LOGGED:
            self.write_any(now_ms, session, f"topic {topic[:300]!r}", error, reason)

    def write_any(
        self, now_ms: float, session: KafkaConnectionState, subject: str, error: Error, reason: str
    ) -> None:
        """Log any refusal, unless it was logged within the last minute."""
        if now_ms >= self._until_ms:
            self._written.clear()
            self._until_ms = now_ms + WINDOW_MS
        if (subject, error) not in self._written and len(self._written) < LINES_PER_WINDOW:
            self._written.add((subject, error))
            _log.warning(
                "Kafka client %.200r at %s got %s for %.320s: %.500s",
                session.client, session.host, error.name, subject, reason,
            )  # fmt: skip
