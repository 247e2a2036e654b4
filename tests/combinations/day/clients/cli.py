"""The day's steps through the command line, which runs in this process."""

import json
import tempfile
import time
from collections import Counter

import pyarrow as pa
import pyarrow.parquet as pq
from tests.combinations.day.clients.base import TIMEOUT_S, Client, Reason, Refused, position_text
from typer.testing import CliRunner

from woodpecker.cli.main import app

REASONS = {3: Reason.DENIED, 4: Reason.NOT_FOUND, 5: Reason.EXISTS, 10: Reason.QUOTA}
UNAVAILABLE = 13


class CliClient(Client):
    def run(self, *words):
        """The output of a command."""
        return self._invoke(*words).stdout

    def table(self, name):
        """The messages of a topic, exported as Parquet."""
        done = self._invoke("consume", name, "--format", "parquet", "--payload", "text")
        rows = pq.read_table(pa.BufferReader(done.stdout_bytes)).to_pylist()
        return [(row["key"].decode(), row["payload"]) for row in rows]

    def _invoke(self, *words, exit_code=0):
        env = {f"WOODPECKER_{name.upper()}": value for name, value in self.login.settings.items()}
        env["WOODPECKER_OAUTH_TOKEN"] = env.pop("WOODPECKER_TOKEN", None)
        is_for_kafka = not {"group", "transaction", "revert"}.isdisjoint(words)
        # A user has no access to the store, where the others find the addresses.
        if self.login.key or self.login.token:
            env["WOODPECKER_STREAMING_ADDRESS"] = ",".join(self.addresses("channels"))
            words += ("--kafka", self.service.alive[0].kafka) if is_for_kafka else ()
        else:
            words = (*self.service.location.flags, *words)
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            done = CliRunner().invoke(app, words, env=env)
            # Other commands wait for a new leader. Those that speak Kafka's protocol end at once.
            if not is_for_kafka or done.exit_code != UNAVAILABLE or time.monotonic() > deadline:
                break
            time.sleep(0.2)
        if done.exit_code != exit_code and done.exit_code in REASONS:
            raise Refused(REASONS[done.exit_code], done.stderr)
        assert done.exit_code == exit_code, (words, done.stderr, done.exception)
        return done

    def json(self, *words, exit_code=0):
        return json.loads(self._invoke("--output", "json", *words, exit_code=exit_code).stdout)

    def _messages(self, *words):
        lines = self.run(*words, "--format", "jsonl").splitlines()
        return [(message["key"], message["payload"]) for message in map(json.loads, lines)]

    def create(self, name, topic):
        options = [f"--partitions={topic.partitions}"]
        options += ["--own-log"] if topic.own_log else []
        options += [f"--mode={topic.mode}"] if topic.mode else []
        options += [f"--retention-age-s={topic.retention_s}s"] if topic.retention_s else []
        if topic.compaction_lag_ms:
            options += ["--compact", f"--min-compaction-lag-ms={topic.compaction_lag_ms}"]
        self.run("channel", "create", name, *options)

    def topics(self):
        return [channel["name"] for channel in self.json("channel", "list")]

    def describe(self, name):
        found = self.json("channel", "describe", name)
        return found["partitions"], found["retention_age_s"]

    def produce(self, name, messages):
        with tempfile.NamedTemporaryFile("w") as file:
            for key, payload in messages:
                print(json.dumps({"key": key, "payload": payload}), file=file, flush=True)
            done = self.json("produce", name, file.name, "--format", "jsonl")
        assert done["count"] == len(messages)

    def consume(self, name):
        return self._messages("consume", name)

    def add_partitions(self, name, count):
        self.run("channel", "alter", name, f"--partitions={count}")

    def force_partitions(self, name, count):
        self.run("channel", "alter", name, f"--partitions={count}", "--force")

    def trim(self, name, position):
        self.run("channel", "trim", name, "--before", position_text(position), "--yes")

    def delete(self, name):
        self.run("channel", "delete", name, "--yes")

    def read_in_subscription(self, name, subscription, count):
        return self._messages("subscribe", name, subscription, f"--max={count}")

    def read_in_queue(self, name, queue, count):
        return self._messages(
            "subscribe", name, queue, "--shared", "--ordered=key", f"--max={count}"
        )

    def subscription_lags(self, name):
        lags = Counter()
        for part in self.json("subscription", "list", name, f"--count-for-s={TIMEOUT_S}"):
            lags[part["cursor"]] += part["lag"]["messages"]
        return dict(lags)

    def reset_subscription(self, name, subscription, position):
        self.run("subscription", "reset", name, subscription, position_text(position))

    def delete_subscription(self, name, subscription):
        self.run("subscription", "delete", name, subscription)

    def group_lags(self):
        return {group["group"]: group["messages"] for group in self.json("group", "list")}

    def reset_group(self, name, group, position):
        self.run("group", "reset", group, name, position_text(position))

    def delete_group(self, group):
        self.run("group", "delete", group)
