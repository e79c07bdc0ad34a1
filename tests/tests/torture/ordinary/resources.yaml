# The destinations of `consumers.rs`, and the routes to them. GENERATION stands for the number of the user who applies the file, so
# that each new user takes over the streams' routes, the bindings and `mainstem.from`. The other routes stay with the first.
streams:
  - name: WORK
    description: generation GENERATION
    subjects: [work.>]
    republish: { src: work.>, dest: republished.> }
  - { name: COPY, description: generation GENERATION, sources: [{ name: WORK }] }
  # A stream whose transform is suspended refuses publishes. On `work.*`, that would hide the suspension of other routes.
  - name: SALES
    description: generation GENERATION
    subjects: [sales.>]
    subject_transform: { src: sales.*, dest: "sales.stored.{{wildcard(1)}}" }
  - { name: FILLER, subjects: [filler] }
consumers:
  - { stream: WORK, name: pull, max_deliver: 3, ack_wait: 2s }
  - { stream: WORK, name: push, deliver_subject: deliver.push, max_deliver: 3, ack_wait: 2s }
  - { stream: COPY, name: sourced, ack_wait: 5s }
  - { stream: SALES, name: transformed, filter_subject: sales.stored.>, ack_wait: 5s }
queues:
  - name: amqp
    arguments: { x-queue-type: quorum, x-delivery-limit: 1, x-dead-letter-exchange: "", x-dead-letter-routing-key: amqp-dead }
  - name: amqp10
    arguments: { x-queue-type: quorum, x-delivery-limit: 1, x-dead-letter-exchange: "", x-dead-letter-routing-key: amqp10-dead }
  - name: stomp
    arguments: { x-queue-type: quorum, x-delivery-limit: 1, x-dead-letter-exchange: "", x-dead-letter-routing-key: stomp-dead }
  - name: limited
    arguments: { x-message-ttl: 500, x-max-length: 8, x-dead-letter-exchange: "", x-dead-letter-routing-key: limited-dead }
  - { name: amqp-dead }
  - { name: amqp10-dead }
  - { name: stomp-dead }
  - { name: limited-dead }
  - { name: republished }
  - { name: unconfirmed }
bindings:
  - { exchange: amq.topic, queue: amqp, key: work.*, arguments: { generation: GENERATION } }
  - { exchange: amq.topic, queue: amqp10, key: work.*, arguments: { generation: GENERATION } }
  - { exchange: amq.topic, queue: stomp, key: work.*, arguments: { generation: GENERATION } }
  - { exchange: amq.topic, queue: limited, key: work.*, arguments: { generation: GENERATION } }
  - { exchange: amq.topic, queue: republished, key: "republished.#", arguments: { generation: GENERATION } }
topics:
  - { name: work-out, partitions: 1, config: { mainstem.to: "work.{key}" } }
  - { name: share, partitions: 1, config: { mainstem.from: "work.*,generation.GENERATION" } }
  - { name: share-dead, partitions: 1, config: { errors.deadletterqueue.group.enable: true } }
groups:
  - name: share
    config:
      share.auto.offset.reset: earliest
      share.delivery.count.limit: 2
      share.record.lock.duration.ms: 10m
      errors.deadletterqueue.topic.name: share-dead
      errors.deadletterqueue.copy.record.enable: true
