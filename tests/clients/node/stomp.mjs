// Checks a broker with @stomp/stompjs, over WebSocket; see ../README.md.

import { Client } from "@stomp/stompjs";
import WebSocket from "ws";
import { expectEqual, inbox, numbers, report } from "./checks.mjs";

async function work() {
  const [answers, messages] = [inbox(), inbox()];
  const client = new Client({
    webSocketFactory: () => new WebSocket(process.argv[2], ["v12.stomp"]),
    onConnect: answers.put,
    onUnhandledReceipt: answers.put,
  });
  client.activate();
  expectEqual((await answers.next()).headers.version, "1.2", "version");
  const destination = "/queue/js";
  for (const end of ["abort", "commit"]) {
    const transaction = client.begin();
    for (const body of numbers(0, 49)) client.publish({ destination, body, headers: { transaction: transaction.id, n: `a:${end}` } });
    transaction[end]();
  }
  client.publish({ destination, body: "49", headers: { receipt: "r", n: "a:commit" } });
  expectEqual((await answers.next()).headers["receipt-id"], "r", "receipt");
  client.subscribe(destination, messages.put, { ack: "client-individual", "prefetch-count": "1" });
  (await messages.next()).nack();
  for (const number of numbers(0, 50)) {
    const got = await messages.next();
    expectEqual([got.body, got.headers.n, got.headers.redelivered === "true"], [number, "a:commit", number === "0"], "message");
    got.ack();
  }
  await client.deactivate();
}

await report("@stomp/stompjs", [work]);
