"""A throw-away authority with one server and one client certificate, for TLS on loopback."""

import datetime as dt
import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

# A default TLS context demands this usage and the identifiers of the keys.
_SIGNS_CERTIFICATES = x509.KeyUsage(
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificates:
    """PEM files. ``server_*`` is for the given addresses and localhost, and for clients too."""

    ca_file: Path
    server_certificate_file: Path
    server_key_file: Path
    client_certificate_file: Path
    client_key_file: Path


def make_certificates(
    directory: Path,
    *,
    days: int = 1,
    client: str = "client",
    authority: str = "woodpecker test authority",
    addresses: Sequence[str] = ("127.0.0.1", "127.0.0.2", "127.0.0.3"),
    host: str = "localhost",
) -> Certificates:
    """Write a new authority and certificates signed by it, good for so many days; below 0: expired.

    ``client``: the name in the client's certificate. ``authority``: its own, which nobody else trusted together with it has.
    """
    directory.mkdir(parents=True, exist_ok=True)
    ca_key = ec.generate_private_key(ec.SECP256R1())
    ca_name = _name(authority)
    ca = (
        _builder(ca_name, ca_name, ca_key)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(_SIGNS_CERTIFICATES, critical=True)
        .add_extension(
            x509.SubjectKeyIdentifier.from_public_key(ca_key.public_key()), critical=False
        )
        .sign(ca_key, hashes.SHA256())
    )
    (directory / "ca.pem").write_bytes(ca.public_bytes(serialization.Encoding.PEM))
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key())
    for owner in ("server", "client"):
        key = ec.generate_private_key(ec.SECP256R1())
        name = f"woodpecker test {owner}" if owner == "server" or client == "client" else client
        leaf = _leaf(name, ca_name, key, days, host, addresses).add_extension(
            issuer, critical=False
        )
        signed = leaf.sign(ca_key, hashes.SHA256())
        certificate = signed.public_bytes(serialization.Encoding.PEM)
        (directory / f"{owner}.pem").write_bytes(certificate)
        (directory / f"{owner}.key").write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
    return Certificates(
        ca_file=directory / "ca.pem",
        server_certificate_file=directory / "server.pem",
        server_key_file=directory / "server.key",
        client_certificate_file=directory / "client.pem",
        client_key_file=directory / "client.key",
    )


def _leaf(
    name: str,
    ca_name: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    days: int,
    host: str,
    addresses: Sequence[str],
) -> x509.CertificateBuilder:
    names = [x509.DNSName(host), *map(x509.IPAddress, map(ipaddress.ip_address, addresses))]
    uses = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    return (
        _builder(_name(name), ca_name, key, days)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
    )


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, days: int = 1
) -> x509.CertificateBuilder:
    now = dt.datetime.now(dt.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - dt.timedelta(days=2))
        .not_valid_after(now + dt.timedelta(days=days))
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
