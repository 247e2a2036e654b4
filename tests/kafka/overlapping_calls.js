// Usage: node overlapping_calls.js ADDRESS plain|transactional
// Writes to the topics "kept" and "renewed", and after a line of input does so in calls that overlap.
const { Kafka, logLevel } = require("kafkajs");
const { once } = require("events");

async function main(address, kind) {
  const transactionalId = kind === "transactional" ? "id" : undefined;
  const kafka = new Kafka({ brokers: [address], logLevel: logLevel.NOTHING });
  const producer = kafka.producer({ idempotent: true, maxInFlightRequests: 1, transactionalId });
  await producer.connect();

  async function send(...values) {
    const sender = transactionalId ? await producer.transaction() : producer;
    const both = (value) => ["kept", "renewed"].map((topic) => ({ topic, messages: [{ value }] }));
    await Promise.all(values.map((value) => sender.sendBatch({ topicMessages: both(value) })));
    if (transactionalId) await sender.commit();
    console.log("sent");
  }

  await send("first");
  await once(process.stdin, "data");
  await send(..."0123456789");
  process.exit();
}

main(...process.argv.slice(2));
