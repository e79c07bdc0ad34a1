apiVersion: v2
name: mainstem
description: A message broker for NATS, MQTT, AMQP, STOMP and Kafka on one Raft-replicated log
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.30.0-0"
