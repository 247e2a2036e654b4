"""A FastAPI application whose workers share one store, without a server.

    pip install fastapi uvicorn
    export WOODPECKER_STORE=/tmp/woodpecker-orders
    uvicorn --app-dir examples --workers 4 web_app:app &
    curl -X PUT localhost:8000/orders/7 -H 'Content-Type: application/json' -d '{"cents": 500}'
    woodpecker consume orders

A request succeeds only once its order is durable. During an outage requests fail with status 503
or 504, and afterwards the same producer continues. docs/reference/choosing.md says when to move
to a server, and which line then changes.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException, Request
from pydantic import BaseModel

import woodpecker as wp
from woodpecker.streaming import Standalone

URL = os.environ.get("WOODPECKER_STORE", "/tmp/woodpecker-orders")


class Order(BaseModel):
    """The body of a request."""

    cents: int


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, wp.streaming.Producer]]:
    """Open one client and one producer in each of the web server's processes."""
    async with wp.connect(URL) as store, Standalone(store) as service, service.connect() as client:
        channel = await client.create_channel("orders", partitions=4, exist_ok=True)
        # With a name, the producers of these processes would fence each other.
        async with channel.producer() as producer:
            yield {"producer": producer}


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{order_id}", status_code=202)
async def place_order(order_id: int, order: Order, request: Request) -> dict[str, int]:
    """Store an order. The caller chooses its id, by which consumers recognize a repeat."""
    producer: wp.streaming.Producer = request.state.producer
    try:
        await producer.send(order.model_dump_json().encode(), key=str(order_id))
    except wp.NotWritten as error:
        raise HTTPException(503, "The order was not stored. Try again.") from error
    except wp.OutcomeUnknown as error:
        raise HTTPException(504, "The order may be stored. Repeat it with the same id.") from error
    return {"id": order_id}
