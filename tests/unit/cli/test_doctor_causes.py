"""`doctor` names the check that really failed."""

import json
from contextlib import contextmanager

import pytest
from tests.unit.cli.kit import Cli
from tests.unit.log.storage.answers_kit import Answer, refusal, serving

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.url import parse_store_url

NO_BULK_DELETE = refusal(501, "NotImplemented")


@pytest.fixture(autouse=True)
def _credentials(monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "a")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "b")


@contextmanager
def server(bulk_delete, *, has_conditions=True):
    """Serve one bucket, called `bucket`, that gives this answer to every bulk delete."""
    etags = {}

    def answer(request):
        if request.method == "POST":
            return bulk_delete
        if not request.path.startswith("/bucket"):
            return refusal(404, "NoSuchBucket")
        if request.method == "DELETE":
            del etags[request.path]
            return Answer(status=204)
        if request.method != "PUT":
            return refusal(404, "NoSuchKey")
        expected = request.headers.get("if-match", "").strip('"') or None
        if has_conditions and etags.get(request.path) != expected:
            return refusal(412, "PreconditionFailed")
        etags[request.path] = request.body.hex()
        return Answer(headers={"etag": f'"{etags[request.path]}"'})

    with serving(answer) as answers:
        yield answers.endpoint, etags


def failures(url):
    done = Cli(url)("--output", "json", "doctor")
    assert done.exit_code == 16
    checks = json.loads(done.stdout)["checks"]
    return {check["name"]: check["detail"] for check in checks if check["ok"] is False}


@pytest.mark.parametrize(
    ("answer", "cause"),
    [(NO_BULK_DELETE, "no bulk delete"), (refusal(403, "AccessDenied"), "AccessDenied")],
)
def test_a_refused_delete_is_not_blamed_on_conditional_writes(answer, cause):
    with server(answer) as (endpoint, _):
        url = f"s3://bucket/wal?endpoint={endpoint}"
        found = failures(url)
        assert list(found) == ["delete"]
        assert cause in found["delete"]
        assert cause in Cli(url).fails(3, "log", "create", "x")


def test_a_refused_delete_does_not_hide_a_missing_bucket():
    with server(NO_BULK_DELETE) as (endpoint, _):
        url = f"s3://typo/wal?endpoint={endpoint}"
        found = failures(url)
        assert list(found) == ["bucket"]
        assert "the bucket typo does not exist" in found["bucket"]
        assert "the bucket typo does not exist" in Cli(url).fails(4, "log", "create", "x")


@pytest.mark.parametrize(
    ("answer", "names", "advice"),
    [
        (refusal(400, "IllegalLocationConstraintException"), ["requests"], "set region"),
        (refusal(403, "AccessDenied"), ["requests"], "check the permissions"),
        (refusal(501, "NotImplemented"), ["create if absent", "compare and swap"], "lacks"),
    ],
)
def test_only_a_missing_feature_is_blamed_on_conditional_writes(answer, names, advice):
    with serving(lambda _: answer) as service:
        found = failures(f"s3://bucket/wal?endpoint={service.endpoint}")
    assert list(found) == names
    assert advice in found[names[0]]


def test_a_refused_delete_does_not_hide_ignored_conditions():
    with server(NO_BULK_DELETE, has_conditions=False) as (endpoint, _):
        found = failures(f"s3://bucket/wal?endpoint={endpoint}")
    assert "has no create-if-absent" in found["create if absent"]


async def test_the_variable_that_the_error_names_does_without_bulk_delete(monkeypatch):
    monkeypatch.setenv("AWS_DISABLE_BULK_DELETE", "true")
    with server(NO_BULK_DELETE) as (endpoint, objects):
        settings = parse_store_url(f"s3://bucket/wal?endpoint={endpoint}")
        store = CloudObjectStore(settings, SystemRuntime())
        try:
            assert await store.probe("create_if_absent") is None
        finally:
            await store.close()
        assert objects == {}
