"""Each setting of a client's properties file is applied or refused by name."""

import ssl

import pytest
from tests.docs import pages
from tests.kit.servers.certificates import make_certificates

from woodpecker.cli.channel.mirror_source import find_source, remember
from woodpecker.errors import InvalidRequest
from woodpecker.kafka.admin.client import Login
from woodpecker.tools.mirror.client_config import load_client_config

SASL = "security.protocol=sasl_plaintext\nsasl.mechanisms=PLAIN\n"
LOGIN = SASL + "sasl.username=ann\nsasl.password=hunter2\n"


@pytest.fixture
def load(tmp_path):
    def load(text, encoding="utf-8"):
        (tmp_path / "file").write_bytes(text.encode(encoding))
        return load_client_config(tmp_path / "file")

    return load


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8-sig", "\n"), ("utf-16", "\r\n")])
def test_the_manuals_file_is_read_however_it_was_saved(load, encoding, newline):
    text, *_ = pages.blocks("docs/reference/mirror-sources.md", "properties")
    config = load(text.replace("\n", newline), encoding)
    assert config.login == Login("mirror", b"a long secret", "SCRAM-SHA-512")
    assert (config.tls.check_hostname, config.tls.verify_mode) == (True, ssl.CERT_REQUIRED)


@pytest.mark.parametrize(
    "line",
    [
        "sasl.username : ann\nsasl.password = a\\b#=;é",
        r"sasl.jaas.config=x.PlainLoginModule required username=ann password='a\\\\b#\=;\u00e9';",
    ],
)
def test_a_backslash_is_an_escape_only_for_java(load, line):
    assert load(SASL + line).login == Login("ann", "a\\b#=;é".encode(), "PLAIN")


def test_certificates_and_keys_may_stand_in_the_file(load, tmp_path):
    files = make_certificates(tmp_path)
    given = {
        "truststore.certificates": files.ca_file,
        "keystore.key": files.client_key_file,
        "keystore.certificate.chain": files.client_certificate_file,
    }
    lines = [
        f"ssl.{key}=" + " \\\n  ".join(file.read_text().splitlines()) for key, file in given.items()
    ]
    config = load(
        "\n".join(["security.protocol=SSL", "ssl.endpoint.identification.algorithm=", *lines])
    )
    assert (len(config.tls.get_ca_certs()), config.tls.check_hostname) == (1, False)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("acks=all\ngroup.id=g", "acks, group.id"),
        ("sasl.password=hunter2", "PLAINTEXT, the mirror cannot apply sasl.password"),
        ("security.protocol=SASL_PLAINTEXT", "GSSAPI is not supported"),
        ("security.protocol=SSL\nssl.truststore.location=a.jks", "keytool"),
        ("security.protocol=SSL\nssl.ca.location=missing.pem", "missing.pem"),
        (LOGIN + "sasl.password=other", "second value"),
        (LOGIN + "sasl.jaas.config=ScramLoginModule required tokenauth=true;", "tokenauth"),
        (SASL + 'sasl.jaas.config=PlainLoginModule password="hunter2', "not of the form"),
        ('security.protocol="SSL"', 'protocol="SSL" is not supported: use PLAINTEXT or SSL'),
        ("# fine\nhunter2", "line 2"),
        ("request.timeout.ms=soon", "milliseconds"),
    ],
)
def test_a_refusal_names_the_setting_and_never_the_password(load, text, reason):
    with pytest.raises(InvalidRequest, match=reason) as caught:
        load(text)
    assert "hunter2" not in str(caught.value)


def test_a_password_goes_only_to_an_address_that_its_owner_has_given(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    file = tmp_path / "file"
    file.write_text(LOGIN)
    remember("kafka:9092", file)
    assert find_source(None, None, stored="kafka:9092")[1].login.user == "ann"
    assert find_source(None, None, stored="other:9092")[1].login is None
    with pytest.raises(InvalidRequest, match="--source"):
        find_source(None, file, stored="other:9092")
