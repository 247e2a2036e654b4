"""Redialling a dead member over TLS must not read certificates on the event loop again and again."""

import socket
import ssl
import threading

import pytest
from tests.kit.servers.certificates import make_certificates

from woodpecker.base.security import tls
from woodpecker.base.security.credentials import Access


def access_of(directory):
    made = make_certificates(directory)
    return Access(
        tls_ca=made.ca_file, tls_cert=made.client_certificate_file, tls_key=made.client_key_file
    )


def test_the_certificates_of_the_system_are_not_loaded_beside_an_own_authority(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(ssl.SSLContext, "load_default_certs", lambda *_: pytest.fail("loaded"))
    context = tls.client_context(access_of(tmp_path))
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)


async def test_a_context_is_built_off_the_loop_and_only_when_its_files_change(
    tmp_path, monkeypatch
):
    builders, build = [], tls.client_context

    def counted(access):
        builders.append(threading.current_thread())
        return build(access)

    monkeypatch.setattr(tls, "client_context", counted)
    with socket.socket() as dead:
        dead.bind(("127.0.0.1", 0))
        for changes in (1, 2):
            access = access_of(tmp_path)
            for _ in range(3):
                assert await tls.why_refused(*dead.getsockname(), access) == ""
            assert len(builders) == changes
    assert threading.current_thread() not in builders
