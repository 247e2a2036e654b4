"""A token endpoint on loopback, and the properties with which clients reach it."""

import json
import ssl
import threading
import time
from base64 import b64encode, urlsafe_b64encode
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl

SECRET = "hunter2"
OAUTH = "org.apache.kafka.common.security.oauthbearer"
JAVA = f"""sasl.mechanism=OAUTHBEARER
sasl.login.callback.handler.class={OAUTH}.OAuthBearerLoginCallbackHandler
sasl.jaas.config={OAUTH}.OAuthBearerLoginModule required \\
    clientId="mirror" clientSecret='{SECRET}' scope="kafka" extension_logicalCluster="lkc-1";
"""
JAVA_4_1 = f"""sasl.mechanism=OAUTHBEARER
sasl.oauthbearer.jwt.retriever.class={OAUTH}.ClientCredentialsJwtRetriever
sasl.oauthbearer.client.credentials.client.id=mirror
sasl.oauthbearer.client.credentials.client.secret={SECRET}
sasl.oauthbearer.scope=kafka
sasl.jaas.config={OAUTH}.OAuthBearerLoginModule required extension_logicalCluster=lkc-1;
"""
LIBRDKAFKA = f"""sasl.mechanisms=OAUTHBEARER
sasl.oauthbearer.method=oidc
sasl.oauthbearer.client.id=mirror
sasl.oauthbearer.client.secret={SECRET}
sasl.oauthbearer.scope=kafka
sasl.oauthbearer.extensions=logicalCluster=lkc-1
"""


def unsigned_token(**claims):
    parts = (json.dumps(one).encode() for one in ({"alg": "none"}, claims))
    return "".join(urlsafe_b64encode(one).decode().rstrip("=") + "." for one in parts)


class Endpoint(HTTPServer):
    """Issues unsigned tokens to the client ``mirror``, unless ``answer`` has a status and a body."""

    lifetime_s = 3600
    answer = None

    def __init__(self, certificates):
        super().__init__(("127.0.0.1", 0), Handler)
        self.issued = []
        if certificates:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(certificates.server_certificate_file, certificates.server_key_file)
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        url = f"{'https' if certificates else 'http'}://127.0.0.1:{self.server_port}/token"
        self.setting = f"sasl.oauthbearer.token.endpoint.url={url}\n"

    def respond(self, login, form):
        if login != f"Basic {b64encode(f'mirror:{SECRET}'.encode()).decode()}":
            return 401, json.dumps({"error": "invalid_client", "error_description": login})
        assert form["grant_type"] == "client_credentials"
        claims = {"sub": "mirror", "scope": form.get("scope", "none"), "n": len(self.issued)}
        self.issued.append(unsigned_token(**claims, exp=time.time() + self.lifetime_s))
        return 200, json.dumps({"access_token": self.issued[-1]})


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        status, body = self.server.answer or self.server.respond(
            self.headers["Authorization"], form
        )
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


@contextmanager
def a_token_endpoint(certificates=None):
    with Endpoint(certificates) as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
