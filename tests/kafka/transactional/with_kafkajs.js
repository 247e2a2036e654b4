// Interprets the commands of interpreters.py with KafkaJS.

const readline = require("readline");
const { setTimeout: sleep } = require("timers/promises");
const { Kafka, logLevel } = require("kafkajs");

const [address, topic] = process.argv.slice(2);
const input = `${topic}-in`;
const kafka = new Kafka({ brokers: [address], logLevel: logLevel.NOTHING });
const admin = kafka.admin();
const producers = {};
const transactions = {};
let reader;
let groups = 0;

const commands = {
  async init(name, id, timeoutMs) {
    producers[name] = kafka.producer({ transactionalId: `${topic}-${id}`, transactionTimeout: Number(timeoutMs) });
    await producers[name].connect();
    // KafkaJS initialises a transactional id with its first transaction.
    await (await producers[name].transaction()).abort();
  },
  async begin(name) {
    transactions[name] = await producers[name].transaction();
  },
  commit: (name) => transactions[name].commit(),
  abort: (name) => transactions[name].abort(),
  async send(name, partition, value) {
    const [sent] = await transactions[name].send({ topic, messages: [{ partition: Number(partition), value }] });
    return sent.baseOffset;
  },
  offsets: (name, offset) =>
    transactions[name].sendOffsets({
      consumerGroupId: topic,
      topics: [{ topic: input, partitions: [{ partition: 0, offset }] }],
    }),
  async committed() {
    const [found] = await admin.fetchOffsets({ groupId: topic, topics: [input] });
    return found.partitions[0].offset;
  },
  // Its admin client always asks with read_committed.
  async end(isolation) {
    if (isolation !== "read_committed") return "unknown";
    return (await admin.fetchTopicOffsets(topic)).find((one) => one.partition === 0).high;
  },
  async open(wanted, isolation, offset) {
    await reader?.consumer.disconnect();
    const groupId = `${topic}-reader-${groups++}`;
    const partitions = [{ partition: Number(wanted), offset }];
    await admin.setOffsets({ groupId, topic, partitions });
    const consumer = kafka.consumer({ groupId, readUncommitted: isolation !== "read_committed", maxWaitTimeInMs: 100 });
    reader = { consumer, messages: [], position: Number(offset) };
    consumer.on(consumer.events.END_BATCH_PROCESS, ({ payload }) => {
      if (payload.partition === Number(wanted)) reader.position = Number(payload.lastOffset) + 1;
    });
    await consumer.subscribe({ topic });
    await consumer.run({
      eachMessage: async ({ partition, message }) => {
        if (partition === Number(wanted)) reader.messages.push(`${message.offset}=${message.value}`);
      },
    });
  },
  async next() {
    while (!reader.messages.length) await sleep(10);
    return reader.messages.shift();
  },
  async position(least) {
    while (reader.position < Number(least)) await sleep(10);
    return reader.messages.shift() ?? reader.position;
  },
};

async function main() {
  await admin.connect();
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [verb, ...words] = line.split(" ");
    const answer = await commands[verb](...words).catch((error) => `error ${error.type ?? error.message}`);
    console.log(`${answer ?? "ok"}`);
  }
}

main();
