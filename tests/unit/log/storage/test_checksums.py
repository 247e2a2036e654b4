"""The probes of a bucket's checksums, against a simulated bucket and with planted bugs."""

import asyncio
import random
from contextlib import suppress
from functools import partial

import pytest

from woodpecker.errors import OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.log.storage import checksums
from woodpecker.log.storage.checksums import PROBE, Checksums, WrongDigest
from woodpecker.testing.sim.gateway import HANDLINGS, Gateway
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time, run

DATA = b"the slices of a round"


class Bucket:
    """Takes a random time each way. ``faults`` says what befalls the next probes or deletions."""

    url = "s3://bucket"

    def __init__(self, handling="checks", seed=0):
        self.rng, self.runtime = random.Random(seed), VirtualRuntime(seed)
        self.gateway = Gateway(self.rng, handling)
        self.checksums = Checksums(self, self.runtime)
        self.objects, self.requests, self.faults = {}, [], {}

    async def write(self, key):
        put = partial(self.put, key, DATA)
        return await self.checksums.create(partial(put, "right"), partial(put, None))

    async def put(self, key, data, checksum):
        self.requests.append((key.partition("/")[0], checksum))
        await self.runtime.sleep_ms(250 * self.rng.random() ** 4)
        try:
            self.objects[key] = self.gateway.receive(key, data, checksum)
        finally:
            await self.runtime.sleep_ms(250 * self.rng.random() ** 4)

    async def create_probe(self, key, checksum):
        fault = self.faults.get(checksum)
        if fault is None:
            return await self.put(key, PROBE, checksum)
        if fault is OutcomeUnknown:
            self.objects[key] = PROBE
        raise fault("injected")

    async def delete(self, keys):
        self.requests.append(("delete", None))
        if fault := self.faults.get("delete"):
            raise fault("injected")
        for key in keys:
            self.objects.pop(key, None)

    @property
    def litter(self):
        return [key for key in self.objects if key.startswith("probe/")]


@on_virtual_time
async def test_the_first_write_costs_four_more_requests_and_each_later_one_a_single_one():
    bucket, right, wrong = Bucket(), ("probe", "right"), ("probe", "wrong")
    assert await bucket.write("a")
    assert await bucket.write("b")
    first = [right, wrong, ("delete", None), ("a", "right"), wrong]
    assert bucket.requests == [*first, ("b", "right"), wrong]
    assert bucket.objects == {"a": DATA, "b": DATA}


@on_virtual_time
async def test_writes_share_their_probes_so_that_there_are_at_most_five_a_second():
    bucket = Bucket()

    async def keep_writing(writer):
        return [await bucket.write(f"{writer}/{number}") for number in range(20)]

    begin_ms = bucket.runtime.monotonic_ms()
    assert all(map(all, await asyncio.gather(*map(keep_writing, range(16)))))
    seconds = (bucket.runtime.monotonic_ms() - begin_ms) / 1000
    assert bucket.requests.count(("probe", "wrong")) <= min(1 + 5 * seconds, 50)


@pytest.mark.parametrize("handling", HANDLINGS[1:])
@pytest.mark.parametrize("is_later", [False, True])
@on_virtual_time
async def test_a_bucket_that_does_not_check_gets_plain_writes_until_it_does(handling, is_later):
    bucket = Bucket()
    if is_later:
        assert await bucket.write("first")
    bucket.gateway.handling = handling
    for _ in range(checksums.MOST_FAILURES if is_later and handling == "fails" else 0):
        with pytest.raises(OutcomeUnknown):
            await bucket.write("a")
    assert not await bucket.write("a")
    assert (bucket.objects["a"], bucket.litter) == (DATA, [])
    bucket.requests.clear()
    assert not await bucket.write("b")
    assert bucket.requests == [("b", None)]
    bucket.gateway.handling = "checks"
    await bucket.runtime.sleep_ms(checksums.LONG_PAUSE_MS)
    assert await bucket.write("c")


@pytest.mark.parametrize("fault", [StoreRefused, Unavailable, OutcomeUnknown])
@pytest.mark.parametrize("checksum", ["right", "wrong"])
@on_virtual_time
async def test_a_probe_that_fails_proves_nothing_and_harms_nothing(checksum, fault):
    bucket = Bucket()
    bucket.faults[checksum] = fault
    assert not await bucket.write("a")
    assert bucket.objects == {"a": DATA}


@on_virtual_time
async def test_probes_that_cannot_be_deleted_do_not_pile_up():
    bucket = Bucket("ignores")
    bucket.faults["delete"] = StoreRefused
    for number in range(5):
        assert not await bucket.write(str(number))
        await bucket.runtime.sleep_ms(checksums.LONG_PAUSE_MS)
    assert len(bucket.litter) == 2
    bucket.faults.clear()
    await bucket.checksums.close()
    assert bucket.litter == []


@pytest.mark.parametrize("after_ms", range(25, 700, 75))
@on_virtual_time
async def test_a_cancelled_write_leaves_no_probe_behind(after_ms):
    bucket = Bucket("ignores")
    with suppress(TimeoutError):
        await asyncio.wait_for(bucket.write("a"), after_ms / 1000)
    await bucket.checksums.close()
    assert bucket.litter == []


@on_virtual_time
async def test_a_damaged_upload_is_sent_again(monkeypatch, caplog):
    bucket = Bucket()
    assert await bucket.write("first")
    receive, faults = bucket.gateway.receive, [WrongDigest("damaged")]

    def damaging(*request):
        if faults:
            raise faults.pop()
        return receive(*request)

    monkeypatch.setattr(bucket.gateway, "receive", damaging)
    assert await bucket.write("a")
    assert bucket.objects["a"] == DATA
    assert "damaged on its way" in caplog.text


def vouches_for_damage(seed):
    return run(_vouches_for_damage(seed))


async def _vouches_for_damage(seed):
    """Write through a gateway that damages uploads, has trouble, and in the end stops checking."""
    bucket = Bucket(seed=seed)
    rng, gateway, checked = bucket.rng, bucket.gateway, []

    async def keep_writing(writer):
        for number in range(8):
            await bucket.runtime.sleep_ms(100 * rng.random())
            with suppress(WoodpeckerError):
                if await bucket.write(key := f"{writer}/{number}"):
                    checked.append(key)

    async def change():
        await bucket.runtime.sleep_ms(2000 * rng.random())
        if rng.random() < 0.3:
            gateway.handling = rng.choice(["refuses", "fails"])
            await bucket.runtime.sleep_ms(100 * rng.random())
        gateway.handling, gateway.damaged_share = "ignores", 0.8
        if rng.random() < 0.3:
            bucket.faults["wrong"] = rng.choice([StoreRefused, Unavailable, OutcomeUnknown])

    gateway.damaged_share = 0.1
    await asyncio.gather(change(), *map(keep_writing, range(6)))
    await bucket.checksums.close()
    assert bucket.litter == []
    return any(bucket.objects[key] != DATA for key in checked)


async def trusts_for_ever(self):
    return True


def takes_any_error_for_a_refusal(probe):
    async def mutated(self, checksum):
        error = await probe(self, checksum)
        return WrongDigest("") if error and checksum == "wrong" else error

    return mutated


def shares_an_earlier_probe(still_refuses):
    async def mutated(self):
        before = self._probes
        if self._probing.locked():
            async with self._probing:
                if self._refused >= before:
                    return True
        return await still_refuses(self)

    return mutated


SEEDS = range(120)
MUTANTS = {
    "no probe follows an upload": ("_still_refuses", lambda _: trusts_for_ever),
    "any error counts as a refusal": ("_probe", takes_any_error_for_a_refusal),
    "a probe that began before the upload ended counts": (
        "_still_refuses",
        shares_an_earlier_probe,
    ),
}


def test_no_damaged_object_counts_as_checked():
    assert [seed for seed in SEEDS if vouches_for_damage(seed)] == []


@pytest.mark.parametrize("name", MUTANTS)
def test_a_planted_bug_lets_a_damaged_object_count_as_checked(monkeypatch, name):
    method, mutate = MUTANTS[name]
    monkeypatch.setattr(Checksums, method, mutate(getattr(Checksums, method)))
    assert any(map(vouches_for_damage, SEEDS))
