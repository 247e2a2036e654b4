"""Handles ShareFetch and ShareAcknowledge, with which share groups take and finish messages."""

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress

from woodpecker.base.runtime.waves import in_pool
from woodpecker.kafka.api.fetch import ANSWER_MAX_BYTES, WAIT_MAX_MS, count_consumer
from woodpecker.kafka.api.group_access import all_topics
from woodpecker.kafka.api.group_owners import check_against
from woodpecker.kafka.api.login import check, permissions_of, within_session
from woodpecker.kafka.api.refusals import fetch_error_of, group_error_of
from woodpecker.kafka.api.share_groups import queues_for
from woodpecker.kafka.backend.queues import ShareQueues
from woodpecker.kafka.backend.shared_partition import QueueWorker
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.group_coordinator.share_session import (
    Key,
    Owner,
    ShareSession,
    dispositions_of,
)
from woodpecker.kafka.topics.topic_ids import FOREIGN, vcid_in
from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire import share_fetch_api as api
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access.grants import ANYBODY
from woodpecker.streaming.core.access.permissions import Action

PARTITIONS_MAX = 100_000  # in one session
ATTACHED_AT_ONCE = 1024
# Clients repeat a fetch at once if a partition has an error, so such a response is delayed a little.
ERROR_WAIT_MS = 100

Request = api.ShareFetchRequest | api.ShareAcknowledgeRequest


async def fetch(context: RequestContext, request: api.ShareFetchRequest) -> api.ShareFetchResponse:
    """Apply acknowledgements, and lock messages for the client as soon as there are some."""
    try:
        session, queues = await _begin(context, request)
    except KafkaRefusal as refused:
        error = group_error_of(refused)
        return api.ShareFetchResponse(error_code=error, error_message=refused.message)
    answers = {key: api.FetchedSharePartition(partition_index=key[1]) for key, _ in _named(request)}
    acknowledged = _Acknowledgements(context, session, request)
    memory = context.session.responses
    try:
        if request.share_session_epoch == api.CLOSE:
            session.close()
        elif not request.is_renew_ack:
            async with session.fetching:
                answers |= await _SharePoll(context, session, request, queues).run()
        refusals = await acknowledged.outcomes()
    except BaseException:
        memory.next.release()
        raise
    memory.finish(memory.next.size_bytes)
    for key, refusal in refusals.items():
        answers[key].acknowledge_error_code = fetch_error_of(refusal)
        answers[key].acknowledge_error_message = refusal.message
    topics: dict[bytes, list[api.FetchedSharePartition]] = {}
    for (topic, _), answer in answers.items():
        topics.setdefault(topic, []).append(answer)
    response = api.ShareFetchResponse(
        acquisition_lock_timeout_ms=_lock_ms(session),
        responses=[api.FetchedShareTopic(topic_id=k, partitions=v) for k, v in topics.items()],
    )
    session.tidy()
    return response


async def acknowledge(
    context: RequestContext, request: api.ShareAcknowledgeRequest
) -> api.ShareAcknowledgeResponse:
    """Apply acknowledgements, and respond when they are durable."""
    try:
        session, _ = await _begin(context, request)
    except KafkaRefusal as refused:
        error = group_error_of(refused)
        return api.ShareAcknowledgeResponse(error_code=error, error_message=refused.message)
    acknowledged = _Acknowledgements(context, session, request)
    if request.share_session_epoch == api.CLOSE:
        session.close()
    context.session.free_connection()
    refusals = await acknowledged.outcomes()
    topics: dict[bytes, list[api.AcknowledgedPartition]] = {}
    for key, _ in _named(request):
        answer = api.AcknowledgedPartition(partition_index=key[1])
        if (refusal := refusals.get(key)) is not None:
            answer.error_code, answer.error_message = fetch_error_of(refusal), refusal.message
        topics.setdefault(key[0], []).append(answer)
    return api.ShareAcknowledgeResponse(
        acquisition_lock_timeout_ms=_lock_ms(session),
        responses=[api.AcknowledgedTopic(topic_id=k, partitions=v) for k, v in topics.items()],
    )


def _named(request: Request) -> Iterable[tuple[Key, Sequence[api.AcknowledgementBatch]]]:
    for topic in request.topics:
        for partition in topic.partitions:
            yield (topic.topic_id, partition.partition_index), partition.acknowledgement_batches


def _lock_ms(session: ShareSession) -> int:
    return min([partition.lock_ms for partition in session.attached.values()], default=0)


async def _begin(context: RequestContext, request: Request) -> tuple[ShareSession, ShareQueues]:
    """Check a request, and open or continue its session. Raises: KafkaRefusal."""
    group, member, epoch = request.group_id or "", request.member_id, request.share_session_epoch
    queues = await queues_for(context, group, Action.USE_GROUP)
    if not member:
        raise KafkaRefusal(Error.INVALID_REQUEST, "the member id is empty")
    connection = context.session
    who = ANYBODY if connection.principal is None else connection.principal.who
    owner = Owner(who.user, who.is_member, group, member)
    session = context.share_sessions.find(owner, connection.share_session)
    if isinstance(request, api.ShareAcknowledgeRequest):
        session.advance(epoch)
        return session, queues
    if epoch != api.OPEN:
        session.advance(epoch)
    elif any(batches for _, batches in _named(request)):
        raise KafkaRefusal(Error.INVALID_REQUEST, "a new session has nothing to acknowledge")
    else:
        connection.share_session.close()
        session = connection.share_session = context.share_sessions.open(owner)
    if request.share_acquire_mode not in (api.BATCH_OPTIMIZED, api.RECORD_LIMIT):
        raise KafkaRefusal(Error.INVALID_REQUEST, f"there is no mode {request.share_acquire_mode}")
    session.wanted |= {key: None for key, _ in _named(request)}
    for topic in request.forgotten_topics_data:
        for index in topic.partitions:
            session.wanted.pop((topic.topic_id, index), None)
    if len(session.wanted) > PARTITIONS_MAX:
        session.close()
        raise KafkaRefusal(
            Error.INVALID_REQUEST, f"a session may have at most {PARTITIONS_MAX} partitions"
        )
    return session, queues


class _Acknowledgements:
    """Applies the acknowledgements of a request at once. Each partition takes all or none."""

    def __init__(self, context: RequestContext, session: ShareSession, request: Request) -> None:
        self._refusals: dict[Key, KafkaRefusal] = {}
        self._writes: list[tuple[Key, Awaitable[KafkaRefusal | None]]] = []
        for key, batches in _named(request):
            if not batches:
                continue
            try:
                dispositions = dispositions_of(batches, may_renew=request.is_renew_ack)
                partition = session.attached.get(key)
                if partition is None:
                    text = "this session holds no messages of the partition"
                    raise KafkaRefusal(Error.INVALID_RECORD_STATE, text)
                check(context, Action.READ, partition.topic)
                self._writes.append((key, partition.settle(dispositions)))
            except KafkaRefusal as refused:
                self._refusals[key] = refused

    async def outcomes(self) -> dict[Key, KafkaRefusal]:
        """Wait until they are durable, and return why those of some partitions are not."""
        for key, write in self._writes:
            if (refused := await write) is not None:
                self._refusals[key] = refused
        return self._refusals


class _SharePoll:
    """Takes messages from the partitions of a session until there are enough or time is up."""

    def __init__(
        self,
        context: RequestContext,
        session: ShareSession,
        request: api.ShareFetchRequest,
        queues: ShareQueues,
    ) -> None:
        self._context = context
        self._request = request
        self._queues = queues
        self._session = session
        self._answers: dict[Key, api.FetchedSharePartition] = {}
        self._topics: dict[bytes, Topic | None] = {}
        self._records_left = request.max_records
        self._max_bytes = max(min(request.max_bytes, ANSWER_MAX_BYTES), 1)
        self._size_bytes = 0
        self._offered: list[QueueWorker] = []
        self._changed = asyncio.Event()

    async def run(self) -> dict[Key, api.FetchedSharePartition]:
        """Return the responses for the partitions that have messages or an error."""
        request, session = self._request, self._session
        if missing := [key for key in session.wanted if key not in session.attached]:
            await self._attach_all(missing)
        wait_ms = within_session(self._context, min(request.max_wait_ms, WAIT_MAX_MS))
        try:
            with suppress(TimeoutError):
                partitions = list(self._usable().values())
                wait_ms = min(wait_ms, ERROR_WAIT_MS) if self._answers else wait_ms
                async with asyncio.timeout(wait_ms / 1000):
                    if await self._wait_for_memory(wait_ms):
                        await self._poll(partitions)
        finally:
            self._withdraw()
        # A permission may have been revoked during the wait.
        usable = self._usable()
        if (reserved := self._reserved()) is not None:
            for partition in usable.values():
                if partition is not reserved:
                    partition.put_back()
        is_only = sum([shared.held > 0 for shared in session.attached.values()]) == 1
        whole_batches = request.share_acquire_mode == api.BATCH_OPTIMIZED
        size_bytes = 0
        for key, partition in usable.items():
            taken = partition.take(whole_batches=whole_batches, is_only=is_only)
            if taken is not None:
                size_bytes += sum(map(len, taken.records))
                self._answers[key] = api.FetchedSharePartition(
                    partition_index=key[1], records=taken.records, acquired_records=taken.acquired
                )
        self._context.session.responses.next.resize(size_bytes)
        return self._answers

    async def _wait_for_memory(self, most_ms: float) -> bool:
        """Wait for a turn, and size the response. It holds nothing while it waits for messages."""
        memory, responses = self._context.memory, self._context.session.responses
        if not (responses.next.ask(memory.small_bytes) or await responses.wait(most_ms)):
            return False
        responses.next.release()
        self._max_bytes = min(self._max_bytes, memory.portion_bytes)
        return True

    def _reserved(self) -> QueueWorker | None:
        """Return the partition whose suspect the client must run alone, if there is one."""
        return next(
            (partition for partition in self._session.attached.values() if partition.is_reserved),
            None,
        )

    async def _poll(self, partitions: Sequence[QueueWorker]) -> None:
        min_bytes = max(self._request.min_bytes, 1)
        if (reserved := self._reserved()) is not None:
            partitions = [shared for shared in partitions if shared is reserved]
        while True:
            self._changed.clear()
            for partition in partitions:
                if self._is_full:
                    break
                self._offered.append(partition)
                room_bytes, is_first = self._max_bytes - self._size_bytes, not self._size_bytes
                partition.offer(self._records_left, room_bytes, self._got, is_first=is_first)
            if self._is_full or self._size_bytes >= min_bytes or self._reserved() is not reserved:
                return
            await self._changed.wait()
            if any(partition.ended for partition in partitions):
                return

    @property
    def _is_full(self) -> bool:
        return self._records_left <= 0 or self._size_bytes >= self._max_bytes

    def _got(self, count: int, size_bytes: int) -> None:
        """Count messages that a partition has locked. The others were offered the same room."""
        self._records_left -= count
        self._size_bytes += size_bytes
        self._withdraw()
        self._changed.set()

    def _withdraw(self) -> None:
        while self._offered:
            self._offered.pop().withdraw()

    def _usable(self) -> dict[Key, QueueWorker]:
        """Return the wanted partitions that may be read, and give the others their errors."""
        usable, allowed, caller = {}, set(), permissions_of(self._context).caller
        for key in self._session.wanted:
            partition = self._session.attached.get(key)
            if partition is None:
                continue
            try:
                if partition.ended is not None:
                    raise partition.ended
                if partition.topic not in allowed:
                    check(self._context, Action.READ, partition.topic)
                    count_consumer(self._context, partition.topic)
                    allowed.add(partition.topic)
                if caller and partition.owner != caller:
                    self._check_owner(partition, caller)
                usable[key] = partition
            except KafkaRefusal as refused:
                self._session.detach(key)
                self._refuse(key, partition.topic, refused)
        return usable

    def _check_owner(self, partition: QueueWorker, caller: str) -> None:
        """Check that the client may take a queue's messages, and claim it if it has no owner."""
        check_against(
            self._context, Action.USE_SUBSCRIPTION, self._request.group_id or "", partition.owner,
            [partition.topic], Error.TOPIC_AUTHORIZATION_FAILED,
        )  # fmt: skip
        partition.claim(caller)

    async def _attach_all(self, keys: Sequence[Key]) -> None:
        """Attach to partitions together, because each waits for the writes that its log has begun."""
        for topic_id in dict.fromkeys(key[0] for key in keys):
            # Its partitions then share this lookup. Each of them reports a refusal by itself.
            with suppress(KafkaRefusal):
                await self._topic(topic_id)
        await in_pool(self._attach, keys, ATTACHED_AT_ONCE)

    async def _attach(self, key: Key) -> None:
        name, index = "", key[1]
        try:
            topic = await self._topic(key[0])
            name = topic.name
            check(self._context, Action.READ, name)
            if not 0 <= index < len(topic.partitions):
                raise KafkaRefusal(
                    Error.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {index}"
                )
            partition = await self._queues.attach(
                self._request.group_id or "", name, index, topic.partitions[index].vcid
            )
            self._session.attach(key, partition)
        except KafkaRefusal as refused:
            self._refuse(key, name, refused)

    async def _topic(self, topic_id: bytes) -> Topic:
        """Return the topic that has this id now, unless it is hidden. Raises: KafkaRefusal."""
        context = self._context
        if topic_id not in self._topics:
            vcid = vcid_in(context.brokers.cluster_id, topic_id)
            vcids = [] if vcid == FOREIGN else [vcid]
            names = await context.topic_names.of_claimed(vcids, all_topics(context))
            found = [t for t in await context.topics.find(names) if t.partitions[0].vcid == vcid]
            self._topics[topic_id] = found[0] if found else None
        if (topic := self._topics[topic_id]) is None:
            raise KafkaRefusal(Error.UNKNOWN_TOPIC_ID, "no topic has this id")
        return topic

    def _refuse(self, key: Key, topic: str, refused: KafkaRefusal) -> None:
        error = fetch_error_of(refused)
        self._context.warn(topic, error, refused.message)
        self._answers[key] = api.FetchedSharePartition(
            partition_index=key[1], error_code=error, error_message=refused.message
        )
