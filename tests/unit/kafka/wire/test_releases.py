"""The server accepts the versions of Kafka's releases, as kafka-python has recorded them."""

import pytest
from kafka.protocol.broker_version_data import BROKER_API_VERSIONS

from woodpecker.kafka.wire.apis import APIS

pytestmark = pytest.mark.deep

RELEASES = [(2, minor) for minor in range(1, 9)] + [(3, minor) for minor in range(10)]
RELEASES += [(4, 0), (4, 1)]
OLD_FORMATS = {("Produce", 0), ("Produce", 1), ("Produce", 2), *(("Fetch", n) for n in range(4))}


@pytest.mark.parametrize("release", RELEASES, ids="{0[0]}.{0[1]}".format)
def test_each_version_of_a_served_request_is_accepted_except_for_old_message_formats(release):
    missing = {
        (api.name, version)
        for key, (first, last) in BROKER_API_VERSIONS[release].items()
        if (api := APIS.get(key))
        for version in range(first, last + 1)
        if version not in api.accepted
    }
    assert missing <= OLD_FORMATS
