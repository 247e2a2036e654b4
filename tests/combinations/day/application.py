"""One process of an application with a ``Standalone``. It runs until SIGTERM.

Each of its pages says where the service is and who hosts it.
"""

import argparse
import json
import signal
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

from woodpecker import blocking
from woodpecker.blocking.streaming import Standalone


def serve(service, port):
    class Page(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps([service.address, service.host_pid]).encode())

    with HTTPServer(("127.0.0.1", port), Page) as server:
        server.serve_forever()


def main():
    parser = argparse.ArgumentParser()
    for name in ("--store", "--metadata", "--kafka-port", "--http-port"):
        parser.add_argument(name)
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with (
        blocking.connect(given.store, metadata=given.metadata) as store,
        Standalone(store, kafka_port=int(given.kafka_port)) as service,
    ):
        serve(service, int(given.http_port))


if __name__ == "__main__":
    main()
