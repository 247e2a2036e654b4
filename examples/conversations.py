"""Conversations with resumable token streams. docs/guides/conversations.md runs and explains it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Annotated
from uuid import UUID, uuid4

from fastapi import Body, Depends, FastAPI, Header, HTTPException, Request, Response
from fastapi.sse import EventSourceResponse, ServerSentEvent

import woodpecker as wp
from woodpecker.streaming import Standalone

URL = "/tmp/woodpecker-chats"
STATUS = {wp.InvalidRequest: 400, wp.NotFound: 404, wp.Conflict: 409, wp.ChannelFinished: 410}
Start = Annotated[str, Header(alias="Last-Event-ID")]


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    global client, turns  # noqa: PLW0603  one of each for the whole process
    async with wp.connect(URL) as store, Standalone(store) as service, service.connect() as client:
        turns = await client.create_channel("turns", retention_age_s=86_400, exist_ok=True)
        yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(wp.WoodpeckerError)
async def refuse(_: Request, error: wp.WoodpeckerError) -> Response:
    return Response(error.code, STATUS.get(type(error), 503))


@app.post("/chats")
async def create() -> UUID:
    await client.create_channel(f"chat.{(chat_id := uuid4())}", expire_after_s=30 * 86_400)
    return chat_id


@app.get("/chats")
async def recent() -> list[str]:
    found = await client.describe_channels("chat.", order="last_message", limit=20)
    return [chat.name.removeprefix("chat.") for chat in found]


@app.post("/chats/{chat_id}/prompts", status_code=204)
async def ask(chat_id: UUID, text: Annotated[str, Body(embed=True)]) -> None:
    chat = await client.open_channel(f"chat.{chat_id}")
    since = await chat.read_point()
    if any(message.type != "done" for message in await chat.last(1)):
        raise HTTPException(409, "The last prompt has not been answered.")
    async with turns.producer() as jobs, chat.producer() as producer:
        # The job comes first, so that no crash leaves a prompt without one.
        await jobs.send(since.to_string().encode(), key=chat.name)
        await producer.send(text.encode(), type="prompt", unchanged_since=since)


async def has_more(chat_id: UUID, start: Start = "earliest") -> None:
    # An EventSource reconnects until it gets a status other than 200, so an outage must give none.
    with suppress(wp.Unavailable):
        chat = await client.open_channel(f"chat.{chat_id}")
        is_finished = await chat.is_finished()
        async with chat.consume(start, end="tail") as unread:
            if await anext(unread, None) is None and is_finished:
                raise HTTPException(204)


@app.get("/chats/{chat_id}", response_class=EventSourceResponse, dependencies=[Depends(has_more)])
async def events(chat_id: UUID, start: Start = "earliest") -> AsyncIterator[ServerSentEvent]:
    with suppress(wp.Unavailable, wp.NotFound):
        async with (await client.open_channel(f"chat.{chat_id}")).consume(start) as messages:
            async for message in messages:
                text, after = message.payload.decode(), message.position.after().to_string()
                yield ServerSentEvent(data=text, event=message.type, id=after, retry=500)


@app.post("/chats/{chat_id}/finish", status_code=204)
async def finish(chat_id: UUID) -> None:
    await (await client.open_channel(f"chat.{chat_id}")).finish()


@app.delete("/chats/{chat_id}", status_code=204)
async def erase(chat_id: UUID) -> None:
    await client.delete_channel(f"chat.{chat_id}", erase=True)


async def model(prompt: str, so_far: list[str]) -> AsyncIterator[str]:
    """Stand in for a language model that continues its answer. This one repeats the prompt."""
    for word in prompt.split()[len(so_far) :]:
        yield await asyncio.sleep(0.05, f"{word} ")


async def answer(job: wp.Message) -> None:
    with suppress(wp.NotFound, wp.ChannelFinished):
        chat, since = await client.open_channel((job.key or b"").decode()), job.payload.decode()
        with suppress(TimeoutError):
            async with asyncio.timeout(10), chat.consume(since) as messages:
                await anext(messages, None)
        turn = [message async for message in chat.consume(since, end="tail")]
        if any(message.type == "done" for message in turn):
            return
        # A prompt that has not come gets an empty answer, which shuts it out if it is only late.
        prompt, *so_far = [message.payload.decode() for message in turn] or [""]
        seen = turn[-1].position if turn else since
        async with chat.producer() as producer:
            async for token in model(prompt, so_far):
                seen = await producer.send(token.encode(), type="token", unchanged_since=seen)
            await producer.send(b"", type="done", unchanged_since=seen)


async def work() -> None:
    async with lifespan(app), turns.subscribe("answers", shared=True, ack_wait_s=5) as jobs:
        await jobs.run(answer, concurrency=100)


if __name__ == "__main__":
    asyncio.run(work())
