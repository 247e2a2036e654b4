"""A minimal HTTP stand-in for a schema registry, since no real one installs with pip.

The messages come from confluent-kafka's serializers, whose own client registers their schemas here.
"""

import json
import threading
from base64 import b64encode
from collections import Counter
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import cached_property
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import unquote

from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

import woodpecker as wp
from woodpecker.cli.channel.message_output import ConsumeOptions
from woodpecker.cli.common.formats import Shape
from woodpecker.tables.schemas.decoder import Decoder

PASSWORD = "hunter2/+x"
HANG_UP = 0
UNKNOWN = b"\0\0\0\0\x63?"


def record(name, /, **fields):
    declared = [{"name": field, "type": kind} for field, kind in fields.items()]
    return {"type": "record", "name": name, "namespace": "shop", "fields": declared}


ORDER = record("Order", id="long", name="string")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append(self.path)
        pages = self.server.pages
        if self.server.failures:
            if (status := self.server.failures.pop()) != HANG_UP:
                self.respond(status, {"error_code": status * 100 + 3})
        elif (
            self.headers["Authorization"]
            != f"Basic {b64encode(f'ann:{PASSWORD}'.encode()).decode()}"
        ):
            self.respond(401, {"error_code": 401})
        elif found := pages.get(self.path) or pages.get(self.path.partition("?")[0]):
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
        self.failures, self.closing, self.versions = [], ExitStack(), Counter()

    @cached_property
    def client(self):
        login = f"ann:{PASSWORD}"
        client = SchemaRegistryClient({"url": self.address, "basic.auth.user.info": login})
        return self.closing.enter_context(client)

    def add(self, schema, subject="other"):
        self.last_id += 1
        self.versions[subject] += 1
        version = {"subject": unquote(subject), "version": self.versions[subject]}
        found = {**schema, "id": self.last_id, **version}
        self.pages[f"/schemas/ids/{self.last_id}"] = schema
        self.pages[f"/schemas/ids/{self.last_id}/versions"] = [version]
        self.pages[f"/subjects/{subject}/versions/{version['version']}"] = found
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
    with Registry(tls) as registry, registry.closing:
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


def logical(kind, name, **attributes):
    return {"type": kind, "logicalType": name, **attributes}


async def table_of(registry, *messages, **options):
    async with channel_with(*messages) as (_, channel):
        return await channel.to_arrow(schema_registry=registry.url, **options).read_all()


async def decoded(registry, payload):
    decoder = Decoder(registry)
    await decoder.load([payload])
    return decoder.payload(payload)


def consuming(registry):
    """Return the options of ``consume orders --decode``."""
    return ConsumeOptions(
        name="orders",
        start=None,
        end="tail",
        follow=False,
        type=None,
        key=None,
        properties=[],
        shape=Shape.LINES,
        limit=None,
        registry=wp.SchemaRegistry(registry.url),
    )
