// Checks a broker with rhea: `amqp10.mjs URL PART`. See ../README.md.

import { deepStrictEqual } from "node:assert";
import { randomBytes, randomUUID } from "node:crypto";
import { on, once } from "node:events";
import rhea from "rhea";
import { expect, expectEqual, numbers, report } from "./checks.mjs";

const TIMEOUT_MS = 30_000;
const { hostname: host, port, username, password } = new URL(process.argv[2]);

const connect = () => rhea.create_container().connect({ host, port, username, password, reconnect: false });
const uniqueName = () => `rhea.${randomUUID()}`;

function within(promise, what) {
  const late = new Promise((_, fail) => setTimeout(fail, TIMEOUT_MS, new Error(`timed out waiting for ${what}`)));
  return Promise.race([promise, late]);
}

const event = (emitter, name) => within(once(emitter, name), name);

/** Sends one message at a time, and returns its outcome. */
async function openSender(connection, address) {
  const link = connection.open_sender(address);
  let settle;
  for (const outcome of ["accepted", "released", "rejected"]) link.on(outcome, () => settle(outcome));
  await event(link, "sendable");
  async function send(body, fields) {
    link.send({ body, durable: true, ...fields });
    return within(new Promise((done) => (settle = done)), "an outcome");
  }
  return { send, deliver: async (body, fields) => expectEqual(await send(body, fields), "accepted", "outcome") };
}

async function openReceiver(connection, source) {
  const link = connection.open_receiver({ source, autoaccept: false, credit_window: 50 });
  const messages = on(link, "message");
  await event(link, "receiver_open");
  const take = async () => (await within(messages.next(), "a message")).value[0];
  async function receive(body) {
    const got = await take();
    expectEqual(got.message.body, body, "body");
    return got;
  }
  return { link, take, receive };
}

async function openLinks(connection, address) {
  return { ...(await openSender(connection, address)), ...(await openReceiver(connection, address)) };
}

async function queues() {
  const queue = uniqueName();
  const { deliver, receive } = await openLinks(connect(), queue);
  const fields = {
    message_id: "id",
    user_id: username,
    to: queue,
    subject: "subject",
    reply_to: "/queues/replies",
    correlation_id: 42,
    content_type: "text/plain",
    content_encoding: "identity",
    absolute_expiry_time: new Date(4_000_000_000_500),
    creation_time: new Date(1_700_000_000_250),
    group_id: "group",
    group_sequence: 7,
    reply_to_group_id: "reply group",
    application_properties: { text: "é", flag: true, none: null, whole: -1, real: 1.5, bytes: Buffer.of(0), time: new Date(3) },
  };
  for (const number of numbers(0, 300)) await deliver(number, number === "0" ? fields : {});
  for (const number of numbers(0, 300)) {
    const { message, delivery } = await receive(number);
    delivery.accept();
    if (number !== "0") continue;
    message.user_id = String(message.user_id);
    for (const name in fields) deepStrictEqual({ [name]: message[name] }, { [name]: fields[name] });
  }
}

async function outcomes() {
  const [connection, queue] = [connect(), uniqueName()];
  const { deliver, link, receive } = await openLinks(connection, queue);
  await deliver("returned");
  (await receive("returned")).delivery.release();
  let { message, delivery } = await receive("returned");
  expectEqual([message.delivery_count ?? 0, message.first_acquirer ?? false], [0, false], "released");
  delivery.modified({ delivery_failed: true, message_annotations: { "x-opt-reason": "busy" } });
  ({ message, delivery } = await receive("returned"));
  expectEqual([message.delivery_count, message.message_annotations["x-opt-reason"]], [1, "busy"], "modified");
  delivery.reject();
  await deliver("unsettled");
  await receive("unsettled");
  link.close();
  await event(link, "receiver_close");
  const second = await openReceiver(connection, queue);
  await second.receive("unsettled");
  await deliver("marker");
  await second.receive("marker");
}

async function large_message() {
  const { deliver, receive } = await openLinks(connect(), uniqueName());
  const body = rhea.message.data_section(randomBytes(600_000));
  await deliver(body);
  (await receive(body)).delivery.accept();
}

async function refusals() {
  const connection = connect();
  for (const role of ["sender", "receiver"]) {
    const link = connection[`open_${role}`](`/queues/${uniqueName()}`);
    await event(link, `${role}_error`);
    expectEqual(link.error.condition, "amqp:not-found", role);
  }
  const { send } = await openSender(connection, `/exchanges/amq.direct/${uniqueName()}`);
  expectEqual(await send("unroutable"), "released", "outcome");
}

async function replies() {
  const [client, server, queue] = [connect(), connect(), uniqueName()];
  const answers = await openReceiver(client, { dynamic: true });
  await (await openSender(client, queue)).deliver("ping", { message_id: "1", reply_to: answers.link.source.address });
  const { message, delivery } = await (await openReceiver(server, queue)).receive("ping");
  delivery.accept();
  await (await openSender(server, message.reply_to)).deliver("pong", { correlation_id: message.message_id });
  expectEqual((await answers.receive("pong")).message.correlation_id, "1", "correlation-id");
}

async function failover() {
  const { send, take } = await openLinks(connect(), "/queues/failover");
  async function produce() {
    for (const message_id of numbers(0, 400)) {
      if (message_id === "200") {
        console.log("half");
        await event(process.stdin, "data");
      }
      const deadline = Date.now() + TIMEOUT_MS;
      while ((await send("work", { message_id })) !== "accepted") expect(Date.now() < deadline, `${message_id} is never accepted`);
    }
  }
  async function consume() {
    for (const missing = new Set(numbers(0, 400)); missing.size > 0; ) {
      const { message, delivery } = await take();
      missing.delete(message.message_id);
      delivery.accept();
    }
  }
  await Promise.all([produce(), consume()]);
}

const parts = { all: [queues, outcomes, large_message, refusals, replies], failover: [failover] };
await report("rhea", parts[process.argv[3]]);
