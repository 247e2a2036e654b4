"""The benchmarks' bucket checks uploads as S3 does."""

import os

import obstore
import pytest
from benchmarks.lasting.bucket import GO, NEEDS_GO, cheap_bucket
from obstore.exceptions import BaseError
from obstore.store import S3Store


@pytest.mark.integration
@pytest.mark.skipif(GO is None, reason=NEEDS_GO)
def test_an_upload_is_stored_only_if_its_checksum_is_right():
    # The first pages fit into the bucket's memory, and the others go to its file.
    data = os.urandom(2_000_001)
    with cheap_bucket(memory_mb=1) as url:
        place = {"endpoint": url.partition("=")[2], "access_key_id": "a", "secret_access_key": "a"}
        plain = {"allow_http": True}
        right = S3Store("bench", **place, checksum_algorithm="CRC64NVME", client_options=plain)
        headers = {"default_headers": {"x-amz-checksum-crc64nvme": "AAAAAAAAAAA="}}
        wrong = S3Store("bench", **place, client_options=plain | headers)
        obstore.put(right, "right", data)
        with pytest.raises(BaseError, match="BadDigest"):
            obstore.put(wrong, "wrong", data)
        assert [one["path"] for one in obstore.list(right).collect()] == ["right"]
        assert obstore.get(right, "right").bytes() == data
