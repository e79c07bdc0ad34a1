# The shop's topics. mainstem.from and mainstem.to connect them to the other protocols.
# With mainstem.trace, the broker looks for a trace context in their records while tracing is on.
topics:
  - name: customers
  - name: orders
    partitions: 3
    config: { mainstem.from: "checkout.{key}", mainstem.to: "shop.orders.{key}", mainstem.trace: true }
  - name: prices
    config: { mainstem.from: "shop.prices.{key}", mainstem.trace: true }
  - name: payments
    config: { mainstem.to: "shop.payments.{key}", mainstem.trace: true }
  - name: inventory
    config: { mainstem.to: "shop.inventory.{key}", mainstem.trace: true }
  # The history of the MQTT thermometers, keyed by zone.
  - name: readings
    config: { mainstem.from: "sensors.{key}.temperature", retention.ms: 3600000 }

streams:
  - { name: UNPRICED, subjects: [shop.orders.*], max_age: 1h }

# Parcels that the MQTT scale reports become jobs in an AMQP queue.
queues:
  - name: notifications
    arguments: { x-max-length: 10000 }

bindings:
  - { exchange: amq.topic, queue: notifications, key: shop.parcels.* }
