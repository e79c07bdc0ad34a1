// Checks a broker with amqplib; see ../README.md.

import { connect } from "amqplib";
import { expectEqual, inbox, numbers, report } from "./checks.mjs";

async function work() {
  const connection = await connect(process.argv[2]);
  const channel = await connection.createConfirmChannel();
  const queues = ["js.a", "js.b"];
  await channel.prefetch(1);
  await channel.assertExchange("js", "topic");
  for (const queue of queues) {
    await channel.assertQueue(queue);
    await channel.bindQueue(queue, "js", "a.*");
  }
  for (const number of numbers(0, 50)) {
    channel.publish("js", "a.b", Buffer.from(number), { persistent: true, headers: { n: [number, 1.5] } });
  }
  await channel.waitForConfirms();
  for (const queue of queues) {
    const { put, next } = inbox();
    await channel.consume(queue, put);
    channel.nack(await next());
    for (const number of numbers(0, 50)) {
      const got = await next();
      expectEqual([String(got.content), got.properties.headers.n, got.fields.redelivered], [number, [number, 1.5], number === "0"], queue);
      channel.ack(got);
    }
  }
  await connection.close();
}

await report("amqplib", [work]);
