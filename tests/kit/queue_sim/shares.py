"""The simulated members of Kafka's share groups, which speak the wire protocol."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from typing import Any

from tests.kit.kafka_sim.client import (
    GROUP,
    RETRIABLE,
    Deleted,
    Failed,
    SimClient,
)
from tests.kit.kafka_sim.ledger import Partition
from tests.kit.kafka_sim.link import ConnectionLost
from tests.kit.kafka_sim.readers import batches_in
from tests.kit.queue_sim.jobs import Job
from tests.kit.queue_sim.workers import Worker
from tests.kit.stream_sim.town import AGAIN_S

from woodpecker.kafka.wire import share_fetch_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.share_groups_api import ShareHeartbeatRequest
from woodpecker.streaming.codec.kafka_records import read_head, unpack

HEARTBEAT_S = 3.0
TYPES = {"nack": api.RELEASE, "delay": api.RELEASE, "reject": api.REJECT}
# A member joins again after the first two, and opens a new session after the others.
BORNE = RETRIABLE | {
    Error.UNKNOWN_MEMBER_ID,
    Error.FENCED_MEMBER_EPOCH,
    Error.SHARE_SESSION_NOT_FOUND,
    Error.INVALID_RECORD_STATE,
    Error.UNKNOWN_TOPIC_ID,
}

# By offset, the type of an acknowledgement and its job. A gap has no job.
Answers = dict[int, tuple[int, Job | None]]


class SessionClient(SimClient):
    """Sends the requests of share sessions, which must not be repeated."""

    async def once(
        self, partition: Partition, node: str | None, request: object
    ) -> tuple[str, Any]:
        """Ask a node, or else the partition's leader. Raises: ConnectionLost."""
        node = node or await self._leader(partition)
        return node, await self._ask(node, request)


class ShareConsumer(Worker):
    """Has one session for each partition, and polls them in turn."""

    async def run(self) -> None:
        self._topic_id = b""
        self._epoch, self._heartbeat_s = 0, 0.0
        self._sessions: dict[Partition, tuple[SessionClient, str, int]] = {}
        self._answers: dict[Partition, Answers] = defaultdict(dict)
        with suppress(Deleted):
            while not self.machine.is_over and self.jobs.partitions[0] in self.ledger.alive:
                await self._heartbeat()
                for partition in self.jobs.partitions if self._topic_id else ():
                    try:
                        await self._poll(partition)
                    except ConnectionLost as error:
                        self.town.say(self.machine.name, f"loses its session: {error}")
                        await asyncio.sleep(AGAIN_S)

    async def _heartbeat(self) -> None:
        if not self._topic_id:
            await asyncio.sleep(AGAIN_S)
        elif self.town.loop.time() < self._heartbeat_s:
            return
        queue = self.jobs.plan
        request = ShareHeartbeatRequest(
            group_id=queue.name,
            member_id=self.machine.name,
            member_epoch=self._epoch,
            subscribed_topic_names=[queue.topic.name],
        )
        try:
            response = await self.kafka.to_coordinator(GROUP, queue.name, request)
        except Failed as failed:
            if failed.error not in BORNE:
                raise
            self._epoch = 0
            return
        self._epoch, self._heartbeat_s = response.member_epoch, self.town.loop.time() + HEARTBEAT_S
        if response.assignment is not None and response.assignment.topic_partitions:
            self._topic_id = response.assignment.topic_partitions[0].topic_id

    async def _poll(self, partition: Partition) -> None:
        answers = self._answers.pop(partition, {})
        if answers and self.rng.random() < 0.5:
            await self._call(partition, api.ShareAcknowledgeRequest, answers)
            answers = {}
        fetched = await self._call(
            partition,
            api.ShareFetchRequest,
            answers,
            max_wait_ms=300,
            max_records=self.rng.choice((1, 5)),
            share_acquire_mode=self.rng.choice((api.BATCH_OPTIMIZED, api.RECORD_LIMIT)),
        )
        if fetched is None:
            return
        records = {
            read_head(batch).base_offset + record.offset_delta: record
            for batch in batches_in(b"".join(fetched.records))
            for record in unpack(batch)
        }
        for acquired in fetched.acquired_records:
            for offset in range(acquired.first_offset, acquired.last_offset + 1):
                if offset in records:
                    job = self.got(
                        partition.index, offset, records[offset], acquired.delivery_count
                    )
                    await self._work(partition, offset, job)
                else:
                    self.town.coverage["gap acquired"] += 1
                    self._answers[partition][offset] = api.GAP, None

    async def _work(self, partition: Partition, offset: int, job: Job) -> None:
        deed = self.choose(offset)
        await self.take_time(deed)
        if deed == "leave":
            await self._call(partition, api.ShareAcknowledgeRequest, {}, is_last=True)
            raise ConnectionLost("it has closed it")
        if deed == "extend":
            renewal: Answers = {offset: (api.RENEW, job)}
            await self._call(partition, api.ShareAcknowledgeRequest, renewal, is_renew_ack=True)
            await asyncio.sleep(self.jobs.plan.ack_wait_s / 2)
        if deed not in ("forget", "hang"):
            kind = TYPES.get(deed, api.ACCEPT)
            job.may_have_failed |= kind == api.RELEASE
            if kind != api.RELEASE:
                self.answer(job, is_ack=kind == api.ACCEPT)
            self._answers[partition][offset] = kind, job

    async def _call(
        self, partition: Partition, kind: Any, answers: Answers, *, is_last: bool = False,
        **more: object,
    ) -> Any:  # fmt: skip
        """Send a session's next request, and return the partition's part of the response.

        Raises: ConnectionLost: the session is gone, and the answers that were waiting with it.
        """
        new = SessionClient(self.town, self.ledger, self.machine), None, api.OPEN
        client, known, epoch = self._sessions.pop(partition, new)
        waiting = self._answers.pop(partition, {})
        batches = [
            api.AcknowledgementBatch(first_offset=at, last_offset=at, acknowledge_types=[one])
            for at, (one, _) in sorted(answers.items())
        ]
        asked = api.SharePartition(partition_index=partition.index, acknowledgement_batches=batches)
        request = kind(
            group_id=self.jobs.plan.name,
            member_id=self.machine.name,
            share_session_epoch=api.CLOSE if is_last else epoch,
            topics=[api.ShareTopic(topic_id=self._topic_id, partitions=[asked])],
            **more,
        )
        node, response = await client.once(partition, known, request)
        self._check(response.error_code)
        part = response.responses[0].partitions[0] if response.responses else None
        if part is not None:
            is_fetch = kind is api.ShareFetchRequest
            self._note(answers, part.acknowledge_error_code if is_fetch else part.error_code)
            self._check(part.error_code)
        if not is_last:
            self._sessions[partition], self._answers[partition] = (client, node, epoch + 1), waiting
        return part

    def _note(self, answers: Answers, code: int) -> None:
        self._check(code, is_fatal=False)
        for kind, job in answers.values():
            if job is not None and kind == api.ACCEPT and not code:
                self.town.coverage["share acknowledgement confirmed"] += 1
                job.is_confirmed = True

    def _check(self, code: int, *, is_fatal: bool = True) -> None:
        error = Error(code)
        if error is Error.NONE:
            return
        self.town.coverage[f"share session: {error.name}"] += 1
        if error not in BORNE:
            self.expect(f"its share session gets {error.name}")
        if is_fatal and error is not Error.INVALID_RECORD_STATE:
            raise ConnectionLost(error.name)
