//! The HTTP gateway to NATS, MQTT, AMQP and STOMP.
