"""kafka-python 2 discards the responses that it reads together with the end of a connection."""

import asyncio
import json
import os
import subprocess
import sys

import pytest
from tests.kafka.conftest import pip_installed
from tests.kafka.test_oauth import running

# It sends steadily, so that requests are in flight whenever a token expires.
PRODUCER = """
import json, sys, time
import kafka, kafka.sasl.oauth
from tests.kit.servers.oidc import OidcServer

assert kafka.__version__.startswith("2.")
address, issuer = sys.argv[1], OidcServer.__new__(OidcServer)
issuer.token_url = sys.argv[2]

class Tokens(kafka.sasl.oauth.AbstractTokenProvider):
    count = 0

    def token(self):
        self.count += 1
        return issuer.token("shop")

tokens = Tokens()
producer = kafka.KafkaProducer(
    bootstrap_servers=address, security_protocol="SASL_PLAINTEXT", sasl_mechanism="OAUTHBEARER",
    sasl_oauth_token_provider=tokens,
)
producer.send("shop.orders", b"first").get(30)
sent, enough = [], tokens.count + 3
while tokens.count < enough:
    sent.append(producer.send("shop.orders", b"next"))
    time.sleep(0.02)
print(json.dumps([one.get(30).offset for one in sent]))
"""


@pytest.mark.slow
async def test_a_producer_that_outlives_its_tokens_writes_each_message_once(tmp_path):
    environment = os.environ | await asyncio.to_thread(pip_installed, "kafka-python==2.2.15")
    async with running(tmp_path, "--linger-ms", "100", lifetime_s=3) as service:
        argv = [sys.executable, "-c", PRODUCER, service.server.kafka, service.issuer.token_url]
        output = await asyncio.to_thread(subprocess.check_output, argv, env=environment, timeout=90)
    offsets = json.loads(output)
    # A batch that was written twice takes offsets that the producer never learns.
    assert sorted(offsets) == list(range(1, len(offsets) + 1))
