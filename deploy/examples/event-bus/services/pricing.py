"""NATS: prices each order, and answers requests on price.PRODUCT."""

import asyncio
import json
import os

import nats
import tracing
from nats.aio.msg import Msg

CENTS = {"lamp": 4900, "kettle": 3450, "chair": 12900, "speaker": 8900}


async def main() -> None:
    client = await nats.connect(f"127.0.0.1:{os.environ.get('NATS_PORT', 4222)}", name="pricing")

    async def quote(request: Msg) -> None:
        await request.respond(json.dumps({"cents": CENTS.get(request.subject.removeprefix("price."))}).encode())

    async def price(message: Msg) -> None:
        with tracing.process("shop.orders.*", (message.headers or {}).items()) as headers:
            order = json.loads(message.data)
            reply = await client.request(f"tax.{order['customer']['country']}", timeout=5, headers=headers or None)
            tax = json.loads(reply.data)
            order["cents"] = CENTS[order["product"]] * order["quantity"] * (100 + tax["percent"]) // 100
            await client.publish(f"shop.prices.{order['order']}", json.dumps(order).encode(), headers=headers or None)

    await client.subscribe("price.*", cb=quote)
    await client.jetstream().subscribe("shop.orders.*", durable="pricing", cb=price)
    print("ready", flush=True)
    await asyncio.Future()


asyncio.run(main())
