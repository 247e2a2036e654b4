"""A minimal HTTP stand-in for a schema registry, since no real one installs with pip.

The messages come from confluent-kafka's serializers, whose own client registers their schemas here.
"""

import json
import threading
from base64 import b64encode
from contextlib import asynccontextmanager, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

import woodpecker as wp

PASSWORD = "hunter2/+x"
UNKNOWN = b"\0\0\0\0\x63?"


def record(name, /, **fields):
    declared = [{"name": field, "type": kind} for field, kind in fields.items()]
    return {"type": "record", "name": name, "namespace": "shop", "fields": declared}


ORDER = record("Order", id="long", name="string")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append(self.path)
        if (
            self.headers["Authorization"]
            != f"Basic {b64encode(f'ann:{PASSWORD}'.encode()).decode()}"
        ):
            self.respond(401, {"error_code": 401})
        elif found := self.server.pages.get(self.path.partition("?")[0]):
            self.respond(self.server.status, found)
        else:
            self.respond(404, {"error_code": 40403 if self.path.startswith("/s") else 404})

    def do_POST(self):
        schema = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.respond(200, self.server.add(schema, self.path.split("/")[2]))

    def respond(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        pass


class Registry(HTTPServer):
    def __init__(self, tls):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.address = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.url = self.address.replace("//", f"//ann:{PASSWORD}@")
        self.pages, self.requests, self.status, self.last_id = {}, [], 200, 0
        self.client = SchemaRegistryClient(
            {"url": self.address, "basic.auth.user.info": f"ann:{PASSWORD}"}
        )

    def add(self, schema, subject="other"):
        self.last_id += 1
        found = {**schema, "id": self.last_id, "subject": subject, "version": 1}
        self.pages[f"/schemas/ids/{self.last_id}"] = schema
        self.pages.setdefault(f"/subjects/{subject}/versions/1", found)
        return found

    def head(self, schema, **fields):
        """Register a schema, and return the first five bytes of its messages."""
        return self.add({"schema": json.dumps(schema), **fields})["id"].to_bytes(5)

    def avro(self, schema, value, references=()):
        text = json.dumps({"type": schema} if isinstance(schema, str) else schema)
        serializer = AvroSerializer(self.client, Schema(text, "AVRO", list(references)))
        return serializer(value, SerializationContext("orders", MessageField.VALUE))

    def json(self, value):
        serializer = JSONSerializer('{"title": "Any"}', self.client)
        return serializer(value, SerializationContext("orders", MessageField.VALUE))


@contextmanager
def serving(tls=None):
    with Registry(tls) as registry, registry.client:
        thread = threading.Thread(target=registry.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield registry
        finally:
            registry.shutdown()
            thread.join()


@asynccontextmanager
async def channel_with(*messages):
    """Provide a client and its channel ``orders``, which has these messages."""
    async with (
        wp.connect("memory://") as store,
        wp.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        channel = await client.create_channel("orders")
        async with channel.producer() as producer:
            await producer.send_many(messages)
        yield client, channel
