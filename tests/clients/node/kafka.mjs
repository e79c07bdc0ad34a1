// Checks brokers with KafkaJS; see ../README.md.

import { createRequire } from "node:module";
import kafkajs from "kafkajs";
import { PATIENCE_MS, expectEqual, numbers, report } from "./checks.mjs";

const { CompressionTypes, Kafka, logLevel } = kafkajs;
const kafka = new Kafka({ clientId: "js", brokers: process.argv.slice(2), logLevel: logLevel.NOTHING });

async function send(topic, messages, options) {
  const producer = kafka.producer(options);
  await producer.connect();
  const [{ baseOffset }] = await producer.send({ topic, messages, compression: CompressionTypes.GZIP });
  await producer.disconnect();
  return Number(baseOffset);
}

/** The next messages of a topic for a group. */
async function read(topic, groupId, count) {
  const consumer = kafka.consumer({ groupId, maxWaitTimeInMs: 200 });
  await consumer.connect();
  await consumer.subscribe({ topics: [topic], fromBeginning: true });
  const got = [];
  await new Promise((done, fail) => {
    const late = setTimeout(() => fail(new Error(`got ${got.length} of ${count}`)), 2 * PATIENCE_MS);
    const eachMessage = async ({ message }) => {
      if (got.push(message) < count) return;
      clearTimeout(late);
      done();
    };
    consumer.run({ eachMessage }).catch(fail);
  });
  await consumer.disconnect();
  return got;
}

const texts = (messages) => messages.map((message) => message.value.toString());

async function records() {
  const sent = numbers(0, 500).map((value) => ({ key: `k${value}`, value, headers: { a: ["1", "2"] } }));
  expectEqual(await send("js.records", sent, { idempotent: true }), 0, "first offset");
  const got = await read("js.records", "js-records", 500);
  expectEqual(texts(got), numbers(0, 500), "values");
  expectEqual(got[499].key.toString(), "k499", "key");
  expectEqual(got[499].headers.a.map(String), ["1", "2"], "headers");
}

async function group() {
  await send("js.group", numbers(0, 10).map((value) => ({ value })));
  expectEqual(texts(await read("js.group", "js-group", 10)), numbers(0, 10), "first");
  await send("js.group", [{ value: "later" }]);
  expectEqual(texts(await read("js.group", "js-group", 1)), ["later"], "after them");
}

async function topics() {
  const admin = kafka.admin();
  await admin.connect();
  const topic = "js.topics";
  await admin.createTopics({ topics: [{ topic, numPartitions: 3 }] });
  await admin.createPartitions({ topicPartitions: [{ topic, count: 4 }] });
  const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
  expectEqual(topics[0].partitions.length, 4, "partitions");
  await admin.deleteTopics({ topics: [topic] });
  expectEqual((await admin.listTopics()).includes(topic), false, "listed");
  await admin.disconnect();
}

async function transactions() {
  const producer = kafka.producer({ transactionalId: "js", idempotent: true, maxInFlightRequests: 1 });
  await producer.connect();
  for (const value of ["no", "a", "no", "b"]) {
    const transaction = await producer.transaction();
    await transaction.send({ topic: "js.transactions", messages: [{ value }] });
    await (value === "no" ? transaction.abort() : transaction.commit());
    // The group goes on behind what was aborted, and behind markers.
    if (value !== "no") expectEqual(texts(await read("js.transactions", "js-transactions", 1)), [value], "committed");
  }
  await producer.disconnect();
}

const library = createRequire(import.meta.url)("kafkajs/package.json").version;
await report(`KafkaJS ${library}`, [records, group, topics, transactions]);
