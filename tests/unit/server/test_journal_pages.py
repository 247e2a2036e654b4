"""A member reads the pages of its own journal directly, whatever proxy is set for the bucket."""

import socket
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.server.child import Word
from woodpecker.server.roles.journal_child import JournalChild


class Metrics(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"series")


def test_a_proxy_variable_does_not_hide_the_metrics_of_the_journal(monkeypatch):
    with HTTPServer(("127.0.0.1", 0), Metrics) as server, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{refusing.getsockname()[1]}")
        for name in ("no_proxy", "NO_PROXY"):
            monkeypatch.delenv(name, raising=False)
        # urllib reads the variables once, when it builds its default opener.
        monkeypatch.setattr(urllib.request, "_opener", None)
        server.timeout = 5
        serving = threading.Thread(target=server.handle_request)
        serving.start()
        journal = JournalChild({}, SystemRuntime())
        journal._word = Word(http=f"127.0.0.1:{server.server_port}")
        page = journal.page("/metrics")
        serving.join()
    assert page == b"series"
