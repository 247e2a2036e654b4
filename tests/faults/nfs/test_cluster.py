"""Three members on default mounts serve Kafka clients."""

import threading

import pytest
from tests.faults.nfs.network import Share, shell, wait_until

pytestmark = pytest.mark.slow

PARTITIONS = 6


class Load:
    """Sends numbered messages to all partitions in turn."""

    def __init__(self, brokers):
        from confluent_kafka import Producer

        settings = {"enable.idempotence": True, "message.timeout.ms": 0, "log_level": 0}
        self.producer = Producer({"bootstrap.servers": brokers, **settings})
        self.sent, self.acknowledged, self.errors = 0, {}, []
        self.stop = threading.Event()

    def run(self):
        while not self.stop.wait(0.1):
            value, partition = b"%d" % self.sent, self.sent % PARTITIONS
            self.producer.produce("orders", value, partition=partition, on_delivery=self._note)
            self.sent += 1
            self.producer.poll(0)
        self.producer.flush()

    def _note(self, error, message):
        if error:
            self.errors.append(str(error))
        else:
            self.acknowledged[message.partition(), message.offset()] = message.value()


def wait_until_served(load, when):
    new = {b"%d" % number for number in range(load.sent, load.sent + 5 * PARTITIONS)}
    wait_until(lambda: new <= set(load.acknowledged.values()), f"all partitions work {when}", 240)


def consume(brokers):
    from confluent_kafka import Consumer, KafkaError, TopicPartition

    settings = {"group.id": "check", "enable.partition.eof": True, "log_level": 0}
    consumer = Consumer({"bootstrap.servers": brokers, **settings})
    consumer.assign([TopicPartition("orders", number, 0) for number in range(PARTITIONS)])
    found, ended = {}, set()
    while len(ended) < PARTITIONS:
        message = consumer.poll(120)
        assert message is not None, f"only the partitions {ended} could be read"
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            ended.add(message.partition())
        else:
            found[message.partition(), message.offset()] = message.value()
    consumer.close()
    return found


def join(machine):
    address = machine.address
    return machine.up("--dir", "member", "--advertise", address, "--kafka", f"{address}:9092")


def test_nothing_is_lost_through_a_kill_and_a_power_cut_and_a_backup_is_whole():
    share = Share()
    *members, user = (share.machine() for _ in range(4))
    brokers = ",".join(f"{member.address}:9092" for member in members)
    processes = [join(member) for member in members]
    for member in members:
        member.wait_until_ready()
    user.succeed("channel", "create", "orders", "--partitions", str(PARTITIONS))
    load = user.call(Load, brokers)
    producing = user.begin(load.run)
    wait_until_served(load, "at first")

    processes[0].kill()
    wait_until_served(load, "after the kill")
    processes[0] = join(members[0])
    members[0].wait_until_ready()

    share.cut_power()
    # The server lets nobody open a file until every client has reported back, even an idle one.
    user.call(shell, "touch /mnt/nfs/awake")
    wait_until_served(load, "after the power cut")
    load.stop.set()
    producing.result()
    assert load.errors == []
    assert len(load.acknowledged) == load.sent
    assert user.call(consume, brokers) == load.acknowledged

    user.succeed("backup", "backup")
    for process in processes:
        assert process.poll() is None
        process.kill()
    user.succeed("restore", "backup", store="./restored")
    user.up(store="./restored")
    user.wait_until_ready()
    assert user.call(consume, "127.0.0.1:9092") == load.acknowledged
    print(f"The cluster and its backup have all {load.sent} messages.")
