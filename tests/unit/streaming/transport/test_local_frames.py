"""The encoding of the Unix socket, beyond the suite of transports, which ignores types."""

import pytest
from msgspec import inspect
from tests.kit.conformance import stream_samples as samples
from tests.kit.conformance import work_samples
from tests.kit.requests import MODULES, requests_of

from woodpecker.streaming import frames, requests
from woodpecker.streaming.transport.local_frames import (
    _KEEP_LISTS,
    _fields_of,
    classes,
    decode,
    encode,
)

# The suite's servers do not answer these.
OF_A_PROCESS = (
    (requests.Prove(), requests.Proven(process="p", token="t")),
    (
        requests.Reach(address="a:1", sender="b:1", features_max=12, listen=True),
        requests.Reached(is_there=True, leads=True, older=("c:1",)),
    ),
)
SAMPLES = [
    *(value for exchange in (*samples.EXCHANGES, *OF_A_PROCESS) for value in exchange),
    *(
        frame
        for module in (samples, work_samples)
        for name, listed in vars(module).items()
        if name.endswith(("_UP", "_DOWN"))
        for frame in listed
    ),
    samples.REFUSAL,
]


def assert_same(sent, got, path, sequence=tuple):
    """Equality would take a string for its enum, and 1 for True."""
    if isinstance(sent, list | tuple | range):
        assert isinstance(got, sequence), path
        assert type(sent) in {list, tuple, range} or type(got) is type(sent), path
        for one, other in zip(sent, got, strict=True):
            assert_same(one, other, f"{path}[]", sequence)
        return
    assert type(got) is type(sent), path
    if isinstance(sent, dict):
        assert_same(list(sent.items()), tuple(got.items()), path, sequence)
        return
    if (names := _fields_of(type(sent))) is None:
        assert got == sent, path
    for name in names or ():
        inner = list | tuple if type(sent) in _KEEP_LISTS else sequence
        assert_same(getattr(sent, name), getattr(got, name), f"{path}.{name}", inner)


def test_every_sample_keeps_its_values_and_types():
    assert set(requests_of()) <= set(map(type, SAMPLES))
    for sample in SAMPLES:
        assert_same(sample, decode(encode(sample)), type(sample).__name__)


def test_no_two_classes_share_the_name_by_which_they_are_sent():
    for module in (*MODULES, frames):
        for kind in vars(module).values():
            if isinstance(kind, type) and _fields_of(kind) is not None:
                assert classes()[kind.__name__] is kind


def types_below(info):
    yield info
    inner = [field.type for field in getattr(info, "fields", ())]
    inner += [*getattr(info, "types", ()), *getattr(info, "item_types", ())]
    inner += [getattr(info, name) for name in ("item_type", "value_type") if hasattr(info, name)]
    for one in inner:
        yield from types_below(one)


def test_every_field_has_a_type_that_the_decoder_restores():
    """This covers the fields that the samples leave empty."""
    for info in inspect.multi_type_info(list(classes().values())):
        for one in types_below(info):
            if isinstance(one, inspect.AnyType | inspect.CustomType | inspect.NamedTupleType):
                pytest.fail(f"{info.cls.__name__} would not arrive as it was: {one}")
