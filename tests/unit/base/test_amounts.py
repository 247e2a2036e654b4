"""Sizes and spans as people write them."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from woodpecker.base.amounts import whole_number


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("retention_age_s", "7d", 604_800),
        ("retention_age_s", "1h30m", 5400),
        ("retention_age_s", "604800", 604_800),
        ("linger_ms", "1.5s", 1500),
        ("linger_ms", "5ms", 5),
        ("retention_bytes", "1GB", 10**9),
        ("segment_max_bytes", "64MiB", 64 << 20),
        ("segment_max_bytes", "64 MiB", 64 << 20),
        ("segment_max_bytes", "64_000_000", 64_000_000),
        ("retention_bytes", "8.2MB", 8_200_000),
        ("retention_bytes", "1gb", 10**9),
        ("retention_bytes", "2 GIB", 2 << 30),
        ("retention_bytes", "0.1GiB", 107_374_182),
        ("retention_bytes", "512 bytes", 512),
        ("retention_age_s", "7D", 604_800),
        ("retention_age_s", "7days", 604_800),
        ("retention_age_s", "1h 30m", 5400),
        ("retention_age_s", "1 hour 30 min", 5400),
        ("retention_age_s", "1M", None),
        ("retention_age_s", "1 month", None),
        ("retention_age_s", "1h 30", None),
        ("retention_bytes", "100Mb", None),
        ("retention_bytes", "512m", None),
        ("retention_bytes", "0.5B", None),
        ("retention_bytes", "1,5GB", None),
        ("retention_age_s", "5ms", None),
        ("retention_age_s", "1GB", None),
        ("retention_bytes", "7d", None),
        ("max_producers", "7d", None),
        ("retention_bytes", "1.5", None),
        ("retention_bytes", "", None),
    ],
)
def test_in_the_unit_of_the_setting(name: str, text: str, value: int | None) -> None:
    assert whole_number(name, text) == value


@settings(max_examples=100)
@given(
    st.sampled_from(["x_s", "x_ms", "x_bytes", "x"]), st.text("0129.-_smhdwkKMGTiB ", max_size=24)
)
def test_any_text_is_a_number_or_none(name: str, text: str) -> None:
    assert whole_number(name, text) is None or isinstance(whole_number(name, text), int)
