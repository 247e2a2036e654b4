"""Certificates and keys are read however they were saved, and errors name the file and the cause."""

import os
import ssl
from contextlib import suppress
from dataclasses import replace

import pytest
from cryptography.hazmat.primitives import serialization as pem
from tests.kit.servers.certificates import make_certificates
from tests.unit.base.test_text import ENCODINGS

from woodpecker.base.security.credentials import Access, make_access
from woodpecker.base.security.tls import client_context, server_context
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.transport import grpc_access

SETTINGS = ("tls_ca", "tls_cert", "tls_key")
SAVED = {
    **ENCODINGS,
    "windows": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "old mac": lambda text: f"# shop\n{text}".replace("\n", "\r").encode(),
    "indented": lambda text: text.replace("\n", "\n    ").encode(),
    "on one line": lambda text: text.replace("\n", " ").encode(),
    "out of json": lambda text: text.replace("\n", "\\n").encode(),
    "comment in a code page": lambda text: f"# für den Laden\n{text}".encode("cp1252"),
    "an old one commented out": lambda text: (
        "#" + text.replace("\n", "\n#") + f"\n{text}"
    ).encode(),
}


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    return make_certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def access(made):
    return Access(
        tls_ca=made.ca_file, tls_cert=made.server_certificate_file, tls_key=made.server_key_file
    )


def shake_hands(access):
    forth, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context(access).wrap_bio(back, forth, server_hostname="localhost")
    server = server_context(replace(access, tls_ca=None)).wrap_bio(forth, back, server_side=True)
    for side in (client, server) * 2:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return client.getpeercert()


@pytest.mark.deep
@pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)
def test_pem_files_however_they_are_saved(access, save, tmp_path, monkeypatch):
    files = {name: tmp_path / name for name in SETTINGS}
    for name, file in files.items():
        file.write_bytes(save(getattr(access, name).read_text()))
    assert shake_hands(Access(**files)) == shake_hands(access)
    monkeypatch.setattr(grpc_access.grpc, "ssl_channel_credentials", lambda *pems: pems)
    assert grpc_access.client_credentials(Access(**files)) == grpc_access.client_credentials(access)


def test_a_bundle_of_files_with_marks_is_read_whole(access, tmp_path, monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    other = make_certificates(tmp_path).ca_file
    bundle = tmp_path / "bundle.pem"
    bundle.write_bytes(other.read_bytes() + access.tls_ca.read_text().encode("utf-8-sig"))
    assert client_context(Access(tls_ca=bundle)).cert_store_stats()["x509"] == 2


def _key_as(made, encoding, form, encryption):
    key = pem.load_pem_private_key(made.server_key_file.read_bytes(), None)
    return key.private_bytes(encoding, form, encryption)


def _encrypted(form):
    return lambda made: _key_as(made, pem.Encoding.PEM, form, pem.BestAvailableEncryption(b"pw"))


def _damaged(file):
    lines = file.read_bytes().splitlines(keepends=True)
    return b"".join([lines[0], *lines[2:]])


WRONG = [
    ("tls_key", _encrypted(pem.PrivateFormat.PKCS8), "is encrypted"),
    ("tls_key", _encrypted(pem.PrivateFormat.TraditionalOpenSSL), "is encrypted"),
    ("tls_key", lambda made: made.client_key_file.read_bytes(), "is not the key of tls_cert"),
    ("tls_key", lambda made: made.ca_file.read_bytes(), "holds only CERTIFICATE"),
    ("tls_key", lambda made: _damaged(made.server_key_file), "private key: it is damaged"),
    ("tls_cert", lambda made: made.server_key_file.read_bytes(), "holds only .*PRIVATE KEY"),
    ("tls_cert", lambda made: _damaged(made.server_certificate_file), "it is damaged"),
    ("tls_ca", lambda made: made.ca_file.read_bytes()[:-40], "on line 1 is cut off"),
    ("tls_ca", lambda made: ssl.PEM_cert_to_DER_cert(made.ca_file.read_text()), "it is DER"),
    ("tls_ca", lambda _: b"", "has no line -----BEGIN"),
]


@pytest.mark.parametrize(("setting", "content", "said"), WRONG)
def test_the_file_at_fault_and_the_cause_are_named(made, access, tmp_path, setting, content, said):
    file = tmp_path / "wrong.pem"
    file.write_bytes(content(made))
    with pytest.raises(InvalidRequest, match=f"^{setting}={file}.*{said}"):
        server_context(replace(access, **{setting: file}))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-16-le", "cp1252"])
def test_a_key_file_may_have_comments(tmp_path, encoding):
    file = tmp_path / "key"
    file.write_bytes("# für den Laden\r\n\r\nann:k3y\r\n".encode(encoding))
    assert make_access({}, key_file=file).key == "ann:k3y"


@pytest.mark.parametrize(
    ("text", "said"), [("ann:k3y\nbob:k3y", "several lines"), ("ann:k3yä", "characters")]
)
def test_what_is_no_key_is_refused_without_repeating_it(tmp_path, text, said):
    file = tmp_path / "key"
    file.write_text(text, encoding="utf-8")
    for environ in ({"WOODPECKER_KEY_FILE": str(file)}, {"WOODPECKER_KEY": text}):
        with pytest.raises(InvalidRequest, match=said) as caught:
            make_access(environ)
        assert "k3y" not in str(caught.value)
