"""Alibaba OSS or Tencent COS as their documents describe them, before a real S3 server that keeps the objects."""

import re

from aiohttp import web
from multidict import CIMultiDict
from tests.kit.servers.fault_proxy import FaultProxy, answer_error

_RANGE = re.compile(r"bytes=(\d*)-(\d*)")


class ForbiddingProxy(FaultProxy):
    """Knows no ``If-Match`` and ``If-None-Match`` of writes, but its own header against overwriting.

    Args:
        forbids: name of that header.
    """

    def __init__(self, target: str, forbids: str) -> None:
        super().__init__(target)
        self._forbids = forbids

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        headers = CIMultiDict(request.headers)
        if request.method == "GET" and "Range" in headers and self._forbids.startswith("x-oss-"):
            return await self._serve_range(request, headers)
        if request.method != "PUT":
            return await super()._serve(request)
        if "If-Match" in headers or "If-None-Match" in headers:
            return answer_error(501, "NotImplemented")
        is_create = headers.get(self._forbids) == "true"
        if is_create:
            headers["If-None-Match"] = "*"
        answer = await super()._serve(request.clone(headers=headers))
        if is_create and answer.status == 412:
            return answer_error(409, "FileAlreadyExists")
        return answer

    async def _serve_range(
        self, request: web.Request, headers: CIMultiDict[str]
    ) -> web.StreamResponse:
        """A range beyond the end counts as none, unless the client asks for the standard."""
        is_standard = headers.get("x-oss-range-behavior") == "standard"
        asked = _RANGE.fullmatch(headers["Range"])
        del headers["Range"]
        whole = request.clone(headers=headers)
        answer = await super()._serve(request)
        if is_standard or asked is None or answer.status not in (206, 416):
            return answer
        size = int(answer.headers.get("Content-Range", "/0").rpartition("/")[2])
        is_inside = answer.status == 206 and int(asked[2] or 0) < size + (not asked[1])
        return answer if is_inside else await super()._serve(whole)
