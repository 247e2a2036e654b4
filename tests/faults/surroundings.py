"""Buckets, releases and observations that several kinds of scenario share."""

import asyncio
import shutil
from collections import Counter

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient
from tests.integration.released_kit import PREVIOUS, released_env
from tests.kit.rig.run import TIED

# Even a short run compacts, but the background work is too rare to reveal a fault to a member.
UNHURRIED = {"archive_interval_ms": 15_000, "archive_min_age_ms": 2000, "checkpoint_age_ms": 15_000}


def begin_with(run, release=PREVIOUS):
    """Let members start with this release."""
    run.env["PYTHONPATH"] = released_env(release)["PYTHONPATH"]


def unnamed(member):
    """Let a member find its name by itself, as it does by default."""
    at = member.argv.index("--name")
    del member.argv[at : at + 2]
    return member


async def upgrade(member):
    await member.stop()
    del member.env["PYTHONPATH"]
    await member.start()


async def start_bucket(run, kind):
    """Start an S3 server of this class, and return the URL of a store on it."""
    server = kind(run.directory / "bucket", host=TIED)
    run.stack.callback(shutil.rmtree, server.data_dir, ignore_errors=True)
    run.stack.push_async_callback(server.kill)
    await server.start()
    run.env |= server.credentials
    return server.url(prefix="store")


async def leaders(load):
    """Return the Kafka port of the leader of each topic and partition that has one."""
    admin = AdminClient(load.plan.kafka_options())
    try:
        found = await asyncio.to_thread(admin.list_topics, timeout=load.plan.patience_s)
    except KafkaException as error:
        # A member may turn clients away, and a fixed address does not check its readiness.
        if error.args[0].code() != KafkaError._TRANSPORT:
            raise
        return {}
    return {
        (topic.topic, one.id): found.brokers[one.leader].port
        for topic in found.topics.values()
        for one in topic.partitions.values()
        if one.leader in found.brokers
    }


async def shares(load, members):
    """Return each member's share of the messages, or zeros while a partition has no leader."""
    ports = await leaders(load)
    sent = Counter(ports.get(row[:2]) for row in load.history.rows("sent?"))
    return [0 if sent[None] else round(sent[one.kafka_port] / sent.total(), 3) for one in members]
