// A group member for members.py, with KafkaJS, which commits after each batch by itself.
const { Kafka, logLevel } = require("kafkajs");

async function main(address, groupId, topics) {
  const consumer = new Kafka({ brokers: address.split(","), logLevel: logLevel.NOTHING }).consumer({
    groupId,
    maxWaitTimeInMs: 200,
  });
  consumer.on(consumer.events.CRASH, (event) => console.log("error", event.payload.error.message));
  await consumer.subscribe({ topics: topics.split(","), fromBeginning: true });
  await consumer.run({ eachMessage: async ({ message }) => console.log("read", String(message.value)) });
}

main(...process.argv.slice(2));
