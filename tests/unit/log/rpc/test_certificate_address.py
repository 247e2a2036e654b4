"""A server warns when its certificate does not list the address that it advertises."""

import pytest
from tests.kit.servers.certificates import make_certificates

from woodpecker.base.security import tls
from woodpecker.base.security.credentials import Access


def access_of(directory, *, with_authority=True, **options):
    made = make_certificates(directory, **options)
    return Access(
        tls_ca=made.ca_file if with_authority else None,
        tls_cert=made.server_certificate_file,
        tls_key=made.server_key_file,
    )


@pytest.mark.parametrize("with_authority", [True, False])
@pytest.mark.parametrize("host", ["127.0.0.4", "[::1]", "other.example.com"])
def test_an_unlisted_address_is_named_with_the_file(tmp_path, caplog, host, with_authority):
    access = access_of(tmp_path, with_authority=with_authority)
    tls.warn_if_unlisted(access, f"{host}:7300")
    assert f"{access.tls_cert} does not list {host.strip('[]')}," in caplog.text
    assert f"{'DNS' if 'example' in host else 'IP'}:{host.strip('[]')}" in caplog.text


@pytest.mark.parametrize("host", ["127.0.0.3", "localhost", "LocalHost", "not..a.name"])
def test_a_listed_or_unusable_address_gives_no_warning(tmp_path, caplog, host):
    tls.warn_if_unlisted(access_of(tmp_path), f"{host}:7300")
    tls.warn_if_unlisted(Access(), f"{host}:7300")
    assert not caplog.records


def test_a_wildcard_covers_one_label(tmp_path, caplog):
    access = access_of(tmp_path, host="*.example.com")
    tls.warn_if_unlisted(access, "a.example.com:7300")
    assert not caplog.records
    tls.warn_if_unlisted(access, "a.b.example.com:7300")
    assert "does not list a.b.example.com" in caplog.text
