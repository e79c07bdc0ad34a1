"""Gets that race with the deletion of their queue. Arguments: the URLs of a cluster's nodes."""

import sys
from queue import SimpleQueue
from threading import Thread

import pika
from amqp_client import connect
from checks import PATIENCE_S, expect_equal, report
from pika.exceptions import ChannelClosedByBroker

# Two connections to each node.
URLS = sys.argv[1:] * 2


def get_until_refused(url, queue, events):
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.basic_get(queue)
        events.put("polling")
        try:
            while True:
                channel.basic_get(queue)
        except ChannelClosedByBroker as closed:
            events.put(closed.reply_code)


def gets():
    with connect() as connection:
        channel = connection.channel()
        for number in range(30):
            queue = channel.queue_declare(f"deleted{number}", durable=True).method.queue
            events = SimpleQueue()
            for url in URLS:
                Thread(target=get_until_refused, args=(url, queue, events), daemon=True).start()
                expect_equal(events.get(timeout=PATIENCE_S), "polling", "first event")
            channel.queue_delete(queue)
            for _ in URLS:
                expect_equal(events.get(timeout=PATIENCE_S), 404, "reply code")


report("pika", [gets])
