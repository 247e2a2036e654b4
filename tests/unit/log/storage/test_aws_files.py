"""Requests go where the AWS files send them, and an identity that is not followed is refused."""

import pytest
from tests.unit.log.storage.answers_kit import MD5, Answer, serving

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import InvalidRequest
from woodpecker.log.storage import cloud_profile
from woodpecker.log.storage.cloud import CloudObjectStore
from woodpecker.log.storage.cloud_config import open_store, sorts_listings, store_address
from woodpecker.log.storage.url import parse_store_url

URL = "https://s3.example.org"
KEYS = "aws_access_key_id=base\naws_secret_access_key=s\n"
ENV_KEYS = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}
SERVICES = (
    "services=mine\n[services mine]\nsts =\n  endpoint_url = https://sts.example.org\n"
    f"s3 =\n  endpoint_url = {URL}\n"
)


@pytest.fixture
def files(tmp_path, monkeypatch):
    """Hide botocore, and return a function that writes the default profile and its environment."""
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION", "AWS_ENDPOINT_URL"):
        monkeypatch.delenv(name, raising=False)

    monkeypatch.setattr(cloud_profile, "has_botocore", lambda: False)

    def write(text, encoding="utf-8", **env):
        (tmp_path / "config").write_text(f"[default]\n{text}\n", encoding=encoding)
        return {"HOME": str(tmp_path), "AWS_CONFIG_FILE": str(tmp_path / "config"), **env}

    return write


def config(env, query=""):
    return open_store(parse_store_url(f"s3://b/p{query}"), env, retries=0).config


@pytest.mark.parametrize(
    ("text", "env", "query"),
    [
        (f"{KEYS}endpoint_url={URL}", {}, ""),
        (f"endpoint_url={URL}", ENV_KEYS, ""),
        (f"endpoint_url={URL}", {"AWS_WEB_IDENTITY_TOKEN_FILE": "/t", "AWS_ROLE_ARN": "r"}, ""),
        (f"endpoint_url={URL}", {}, "?access_key_id=a&secret_access_key=b"),
        (f"endpoint_url={URL}", {}, "?anonymous=true"),
        (f"{KEYS}endpoint_url=https://all.example.org\n{SERVICES}", {}, ""),
        (f"{KEYS}endpoint_url=https://all.example.org", {"AWS_ENDPOINT_URL": URL}, ""),
    ],
)
def test_the_endpoint_counts_wherever_the_keys_come_from(files, text, env, query):
    env, settings = files(text, **env), parse_store_url(f"s3://b/p{query}")
    assert config(env, query)["endpoint"] == URL
    assert store_address(settings, env) == ("s3://b/p", URL, "")
    assert not sorts_listings(settings, env)


@pytest.mark.parametrize(
    ("line", "env"),
    [
        ("ignore_configured_endpoint_urls = true", {}),
        ("", {"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "TRUE"}),
    ],
)
def test_the_endpoint_of_the_files_can_be_turned_off(files, line, env):
    assert "endpoint" not in config(files(f"{KEYS}endpoint_url={URL}\n{line}", **env))


def test_a_services_section_that_is_missing_is_refused(files):
    with pytest.raises(InvalidRequest, match=r"\[services mine\]"):
        config(files("services=mine", **ENV_KEYS))


def test_a_url_with_keys_takes_the_region_only_with_the_endpoint(files):
    query = "?access_key_id=a&secret_access_key=b"
    assert config(files("region=eu-1"), query)["region"] == "us-east-1"
    assert config(files(f"region=eu-1\nendpoint_url={URL}"), query)["region"] == "eu-1"


def test_a_profile_may_give_only_a_region(files):
    found = config(files("region=eu-west-1", AWS_PROFILE="default"))
    assert found["region"] == "eu-west-1"
    assert "access_key_id" not in found


@pytest.mark.parametrize("keys", ["", KEYS])
@pytest.mark.parametrize("setting", ["role_arn", "credential_process", "sso_session"])
def test_an_identity_that_is_not_followed_is_refused(files, setting, keys):
    assert config(files(f"{keys}{setting}=x", **ENV_KEYS))["access_key_id"] == "a"
    with pytest.raises(InvalidRequest, match=f"{setting}, which needs botocore"):
        config(files(f"{keys}{setting}=x"))


@pytest.mark.parametrize("section", ["profile default", 'profile  "default"'])
def test_the_default_profile_has_other_spellings(files, section):
    assert config(files(f"[{section}]\n{KEYS}"))["access_key_id"] == "base"
    with pytest.raises(InvalidRequest, match="role_arn"):
        config(files(f"[{section}]\nrole_arn=x"))


@pytest.mark.parametrize("path", ["~/keys", "$HOME/keys", "${HOME}/keys"])
def test_a_named_file_is_found_as_aws_finds_it_or_refused(files, tmp_path, path):
    env = files("", AWS_SHARED_CREDENTIALS_FILE=path)
    with pytest.raises(InvalidRequest, match="does not exist"):
        config(env)
    (tmp_path / "keys").write_text(f"[default]\n{KEYS}")
    assert config(env)["access_key_id"] == "base"


def test_the_credentials_file_outranks_a_process_but_not_a_role(files, tmp_path):
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/credentials").write_text(f"[default]\n{KEYS}")
    assert config(files("credential_process=x"))["access_key_id"] == "base"
    with pytest.raises(InvalidRequest, match="role_arn"):
        config(files("role_arn=x"))


@pytest.mark.parametrize("keys", [{}, ENV_KEYS])
@pytest.mark.parametrize("variable", ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"])
@pytest.mark.parametrize("text", [None, "hunter2", "[default]\nhunter2", "[a]\n[a]"])
def test_a_file_that_cannot_be_read_is_refused(files, tmp_path, keys, variable, text):
    path = tmp_path / "broken"
    if text is None:
        path.mkdir()
    else:
        path.write_text(text)
    env = files("", **keys, **{variable: str(path)})
    with pytest.raises(InvalidRequest, match=f"broken cannot be read.*{variable}") as caught:
        config(env)
    assert "hunter2" not in str(caught.value)
    assert config(env | ENV_KEYS, f"?endpoint={URL}&region=r")["endpoint"] == URL


def test_a_closed_folder_is_refused_only_if_a_variable_names_its_file(tmp_path, monkeypatch):
    def deny(*_):  # Permissions would not stop a test that runs as root.
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr("woodpecker.log.storage.cloud_profile.read_small", deny)
    env = {"HOME": str(tmp_path)}
    assert "access_key_id" not in config(env)
    with pytest.raises(InvalidRequest, match="Permission denied"):
        config(env | {"AWS_CONFIG_FILE": str(tmp_path / "closed/config")})
    (tmp_path / ".aws").mkdir()
    with pytest.raises(InvalidRequest, match="Permission denied"):
        config(env)


def test_a_web_identity_without_a_role_is_refused(files):
    with pytest.raises(InvalidRequest, match="AWS_ROLE_ARN"):
        config(files("", AWS_WEB_IDENTITY_TOKEN_FILE="/t"))
    assert config(files(KEYS, AWS_WEB_IDENTITY_TOKEN_FILE="/t"), "?profile=default")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_that_windows_saved_are_read(files, encoding):
    assert config(files(KEYS, encoding))["access_key_id"] == "base"


@pytest.mark.parametrize("scheme", ["s3", "oss", "cos"])
async def test_a_custom_domain_stands_for_the_bucket(scheme):
    with serving(lambda _: Answer(headers={"etag": MD5})) as service:
        url = f"{scheme}://b/p?cname=true&region=r&access_key_id=a&secret_access_key=b"
        settings = parse_store_url(url, endpoint=service.endpoint.replace("127.0.0.1", "localhost"))
        store = CloudObjectStore(settings, SystemRuntime(), env={})
        await store.create("k", b"1")
        await store.close()
    (request,) = service.requests
    assert request.path == "/p/k"
    assert request.headers["host"].startswith("localhost:")


@pytest.mark.parametrize("scheme", ["s3", "oss"])
def test_a_custom_domain_must_be_given(scheme):
    url = f"{scheme}://b?cname=true&region=r&access_key_id=a&secret_access_key=b"
    with pytest.raises(InvalidRequest, match="cname=true needs endpoint="):
        open_store(parse_store_url(url), {}, retries=0)
