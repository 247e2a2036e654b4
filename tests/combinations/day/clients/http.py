"""The day's steps through the HTTP API."""

import json
import time
import urllib.error
import urllib.request
from base64 import b64encode
from collections import Counter
from urllib.parse import urlencode

from tests.combinations.day.clients.base import TIMEOUT_S, Client, Reason, Refused, position_text

from woodpecker.base.host.direct_http import StatusError, open_directly

REASONS = {401: Reason.DENIED, 403: Reason.DENIED, 404: Reason.NOT_FOUND}
UNAVAILABLE = 503
PAGE = 25
# A member answers with a user's last list of groups for two seconds.
GROUPS_CACHED_S = 2
_cached_until = {}


class HttpClient(Client):
    def _ask(self, path, method="GET", **query):
        """The answer of a route. It asks again while the service says that it is unavailable."""
        url = f"{self.service.url(self.service.alive[-1])}/api/v1{path}?{urlencode(query)}"
        request = urllib.request.Request(url, method=method)
        if credential := self.login.key or (self.login.secret and f":{self.login.secret}"):
            request.add_header("Authorization", f"Basic {b64encode(credential.encode()).decode()}")
        elif self.login.token:
            request.add_header("Authorization", f"Bearer {self.login.token}")
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                with open_directly(
                    request, timeout_s=TIMEOUT_S, tls=self.service.http_tls
                ) as reply:
                    return json.load(reply)
            except StatusError as error:
                status, text = error.code, error.body.decode()
            if status in REASONS:
                raise Refused(REASONS[status], text)
            assert status == UNAVAILABLE and time.monotonic() < deadline, (url, status, text)
            time.sleep(0.2)

    def _change(self, path, **query):
        preview = self._ask(path, "POST", **query)
        assert not preview["is_done"]
        assert self._ask(path, "POST", **query, confirm=preview["confirm"])["is_done"]

    def topics(self):
        return [channel["name"] for channel in self._ask("/channels")["channels"]]

    def describe(self, name):
        channel = self._ask(f"/channels/{name}")["channel"]
        return channel["partitions"], channel["retention_age_s"]

    def consume(self, name):
        found = []
        for partition in range(self.describe(name)[0]):
            query = {"partition": partition, "limit": PAGE, "payload_bytes": 1 << 20}
            page = {"next": "earliest", "is_end": False}
            while not page["is_end"]:
                page = self._ask(f"/channels/{name}/messages", **query, **{"from": page["next"]})
                found += [(message["key"], message["payload"]) for message in page["messages"]]
        return found

    def subscription_lags(self, name):
        lags = Counter()
        answer = self._ask(f"/channels/{name}/subscriptions", count_for_ms=10_000)
        for part in answer["subscriptions"]:
            assert part["lag"], part["trouble"]
            lags[part["name"]] += part["lag"]["messages"]
        return dict(lags)

    def reset_subscription(self, name, subscription, position):
        path = f"/channels/{name}/subscriptions/{subscription}/reset"
        self._change(path, to=position_text(position))

    def group_lags(self):
        asker = self.service.alive[-1].http, self.login.key or self.login.token
        time.sleep(max(0, _cached_until.get(asker, 0) - time.monotonic()))
        groups = self._ask("/groups")["groups"]
        _cached_until[asker] = time.monotonic() + GROUPS_CACHED_S
        return {group["name"]: group["messages"] for group in groups}

    def reset_group(self, name, group, position):
        self._change(f"/groups/{group}/reset", topic=name, to=position_text(position))
