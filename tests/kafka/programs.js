// A program with KafkaJS that prints what it saw: node programs.js ADDRESS TOPIC

const { CompressionTypes, Kafka, logLevel } = require("kafkajs");

const NOW_MS = 1_750_000_000_000;
const EACH = 20;
const [address, topic] = process.argv.slice(2);
const kafka = new Kafka({ brokers: [address], logLevel: logLevel.NOTHING });

const say = (what, value) => console.log(what, JSON.stringify(value));
const sorted = (list) => list.sort((one, other) => one.partition - other.partition);

async function produce(first, compression) {
  const producer = kafka.producer({ idempotent: true });
  await producer.connect();
  const messages = Array.from({ length: EACH }, (_, at) => first + at).map((n) => ({
    key: `key${n % 10}`,
    value: n % 7 ? `value${n}` : null,
    headers: { n: `${n}` },
    timestamp: `${NOW_MS + n}`,
  }));
  const answers = sorted(await producer.send({ topic, compression, messages }));
  say("produced", answers.map((one) => [one.partition, one.baseOffset, one.errorCode]));
  await producer.disconnect();
}

async function consume(count) {
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100 });
  await consumer.subscribe({ topic, fromBeginning: true });
  const seen = [];
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ partition, message: { offset, key, value, timestamp, headers } }) => {
      seen.push(`${partition}/${offset.padStart(3, "0")} ${key}=${value} ${timestamp} ${headers.n}`);
      if (seen.length === count) resolve();
    };
    consumer.run({ eachMessage, autoCommitThreshold: 1 }).catch(reject);
  });
  await consumer.disconnect();
  console.log(seen.sort().join("\n"));
}

async function main() {
  const admin = kafka.admin();
  await admin.connect();
  const wanted = { topics: [{ topic, numPartitions: 3 }], waitForLeaders: false };
  say("create", await admin.createTopics(wanted));
  say("create again", await admin.createTopics(wanted));
  await produce(0, CompressionTypes.None);
  await consume(EACH);
  await produce(EACH, CompressionTypes.GZIP);
  await consume(EACH);
  say("offsets", sorted(await admin.fetchTopicOffsets(topic)));
  say("time", sorted(await admin.fetchTopicOffsetsByTimestamp(topic, NOW_MS + 25)));
  const [committed] = await admin.fetchOffsets({ groupId: topic, topics: [topic] });
  say("committed", sorted(committed.partitions));
  say("delete group", await admin.deleteGroups([topic]));
  await admin.deleteTopics({ topics: [topic] });
  await admin.disconnect();
}

main();
