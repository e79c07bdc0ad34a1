//! Publishes one message as a client of the chosen protocol, so that its rules and guarantees apply.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use front_clients::{Headers, amqp, mqtt, nats};
use mainstem_auth::Actor;
use mainstem_core::auth::Principal;
use mainstem_core::{address, subject};
use mainstem_streams::config::is_republish_target;
use wire_amqp::{Properties, ShortBytes, Table};

use super::model::{AddressKind, Encoding, NewMessage, Published};
use super::{authorize, require};
use crate::access::audit::audit_publish;
use crate::model::U64;
use crate::{Kind, Result, Service};

impl Service {
    /// Publishes a message, and returns once every durable destination has stored it. MQTT QoS 0 is not confirmed.
    pub async fn publish_message(&self, actor: &Actor, message: &NewMessage) -> Result<Published> {
        let kind = format!("{:?}", message.kind).to_lowercase();
        let work = async {
            check_fields(message, &kind)?;
            let principal = actor.principal();
            let value = self.encode_payload(actor, message).await?;
            let payload = value.as_deref().unwrap_or_default();
            match message.kind {
                AddressKind::Subject => self.publish_nats(principal, message, payload).await,
                AddressKind::Mqtt => self.publish_mqtt(principal, message, payload).await,
                AddressKind::Topic => self.publish_kafka(principal, message, value.as_deref()).await,
                AddressKind::Exchange | AddressKind::Queue => {
                    self.publish_amqp(principal, message, payload).await
                }
            }
        };
        audit_publish(actor, &format!("{kind}.publish"), &message.name, work).await
    }

    async fn encode_payload(&self, actor: &Actor, message: &NewMessage) -> Result<Option<Vec<u8>>> {
        let bytes = match (&message.payload, message.encoding) {
            (None, _) => return Ok(None),
            (Some(text), Encoding::Text) => text.clone().into_bytes(),
            (Some(text), Encoding::Base64) => BASE64_STANDARD
                .decode(text)
                .map_err(|error| Kind::Invalid.with(format!("invalid base64: {error}")))?,
        };
        let Some(id) = message.schema_id else {
            return Ok(Some(bytes));
        };
        let schema = self.schema_registry(actor)?.schema(id).await?;
        let mut charge = self.node.budget.charge();
        let encode = move || -> Result<Vec<u8>> {
            front_http_common::charge_json(&mut charge, &bytes)?;
            let value: serde_json::Value =
                front_http_common::parse_json(&bytes).map_err(|error| Kind::Invalid.with(error))?;
            schema
                .encode_readable(id, &value, &bytes)
                .map_err(|error| Kind::Invalid.with(error))
        };
        mainstem_schema_registry::compute(encode).await?.map(Some)
    }

    async fn publish_nats(
        &self,
        principal: &Principal,
        message: &NewMessage,
        payload: &[u8],
    ) -> Result<Published> {
        check_subject(principal, message.name.as_bytes(), &message.name)?;
        let reply = message.reply_to.as_deref().unwrap_or_default();
        // With a reserved reply subject, a responder would call the broker's API on the operator's behalf.
        authorize(
            is_republish_target(reply.as_bytes()),
            "request a reply on the reserved address",
            reply,
        )?;
        let client = nats::Client::connect(&self.clients, principal);
        let publish = nats::Publish {
            subject: &message.name,
            reply,
            headers: &headers_and_properties(message),
            payload,
            ..nats::Publish::default()
        };
        let (stream, sequence) = client.publish(&publish).await?.await?.position.unzip();
        Ok(Published {
            stream,
            partition: None,
            position: sequence.map(U64),
        })
    }

    pub(super) async fn mqtt_publisher(&self, principal: &Principal, topic: &str) -> Result<mqtt::Client> {
        let mut subject = Vec::new();
        address::to_subject(topic.as_bytes(), &mut subject);
        check_subject(principal, &subject, topic)?;
        let options = mqtt::Connect {
            clean: true,
            ..mqtt::Connect::default()
        };
        Ok(mqtt::Client::connect(&self.clients, principal, &options).await?)
    }

    async fn publish_mqtt(
        &self,
        principal: &Principal,
        message: &NewMessage,
        payload: &[u8],
    ) -> Result<Published> {
        let mut client = self.mqtt_publisher(principal, &message.name).await?;
        let publish = mqtt::Publish {
            topic: &message.name,
            qos: message.qos.unwrap_or(client.max_qos.min(1)),
            retain: message.retain.unwrap_or_default(),
            expiry_s: message.expiry_ms.map(|ms| ms.div_ceil(1000)),
            content_type: message.content_type.as_deref(),
            response_topic: message.reply_to.as_deref(),
            correlation_data: message.correlation_id.as_deref().map(str::as_bytes),
            user_properties: &user_headers(message),
            payload,
        };
        client.publish(&publish).await?;
        client.confirm().await?;
        client.disconnect().await;
        Ok(Published::default())
    }

    async fn publish_kafka(
        &self,
        principal: &Principal,
        message: &NewMessage,
        value: Option<&[u8]>,
    ) -> Result<Published> {
        let store = self.store()?;
        let mut headers = headers_and_properties(message);
        headers.extend(message.reply_to.clone().map(|to| ("reply-to".to_owned(), to)));
        let headers: Vec<_> = headers
            .iter()
            .map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())))
            .collect();
        let entry = wire_kafka::RecordContents {
            timestamp_ms: store.topics.now_ms(),
            key: message.key.as_deref().map(str::as_bytes),
            value,
            headers: &headers,
        };
        let scope = store.topics.scope(principal);
        let topic = scope.open_topic(&message.name, false).await?;
        let producing = scope
            .produce(&topic, &[(message.partition.map(i32::from), entry)])
            .await;
        let produced = producing
            .wait_for_commit()
            .await
            .pop()
            .transpose()?
            .unwrap_or_default();
        Ok(Published {
            stream: None,
            partition: Some(produced.partition),
            position: Some(U64(produced.offset as u64)),
        })
    }

    async fn publish_amqp(
        &self,
        principal: &Principal,
        message: &NewMessage,
        payload: &[u8],
    ) -> Result<Published> {
        let (exchange, key) = exchange_and_key(message.kind, &message.name, message.key.as_deref());
        mainstem_queues::permissions::publish(principal, exchange, key.as_bytes())?;
        let headers = amqp::table(
            &user_headers(message)
                .into_iter()
                .map(|(name, value)| (name, serde_json::Value::from(value)))
                .collect(),
        )?;
        let expiration = message.expiry_ms.map(|ms| ms.to_string());
        let properties = Properties {
            headers: Table::new(&headers).ok().filter(|table| !table.is_empty()),
            content_type: short_bytes(&message.content_type)?,
            correlation_id: short_bytes(&message.correlation_id)?,
            reply_to: short_bytes(&message.reply_to)?,
            expiration: short_bytes(&expiration)?,
            priority: message.priority,
            delivery_mode: Some(2),
            ..Properties::default()
        };
        let mut client = amqp::Client::connect(&self.clients, principal, "/").await?;
        client
            .publish(&amqp::Publish {
                exchange,
                key,
                mandatory: true,
                properties,
                payload,
            })
            .await?;
        client.confirm().await?;
        Ok(Published::default())
    }
}

/// Returns the exchange and routing key that address an exchange or a queue.
pub(super) fn exchange_and_key<'a>(
    kind: AddressKind,
    name: &'a str,
    key: Option<&'a str>,
) -> (&'a str, &'a str) {
    match (kind, name) {
        (AddressKind::Queue, _) => ("", name),
        (_, "amq.default") => ("", key.unwrap_or_default()),
        _ => (name, key.unwrap_or_default()),
    }
}

/// Checks publish permission, and rejects the broker's API subjects, which would let an operator perform administrator actions.
pub(super) fn check_subject(principal: &Principal, subject: &[u8], name: &str) -> Result<()> {
    authorize(
        is_republish_target(subject) && !subject.starts_with(subject::CORRELATED_PREFIX),
        "publish to the reserved address",
        name,
    )?;
    authorize(principal.may_publish(subject), "publish to", name)
}

fn short_bytes(text: &Option<String>) -> Result<Option<ShortBytes<'_>>> {
    Ok(text
        .as_deref()
        .map(amqp::check_short_string)
        .transpose()?
        .map(|text| ShortBytes(text.as_bytes())))
}

fn check_fields(message: &NewMessage, kind: &str) -> Result<()> {
    use AddressKind::{Exchange, Mqtt, Queue, Topic};
    let fields: [(&str, bool, &[AddressKind]); 6] = [
        ("key", message.key.is_some(), &[Topic, Exchange]),
        ("partition", message.partition.is_some(), &[Topic]),
        ("qos", message.qos.is_some(), &[Mqtt]),
        ("retain", message.retain.is_some(), &[Mqtt]),
        ("expiry_ms", message.expiry_ms.is_some(), &[Mqtt, Exchange, Queue]),
        ("priority", message.priority.is_some(), &[Exchange, Queue]),
    ];
    fields.into_iter().try_for_each(|(field, is_set, kinds)| {
        require(
            !is_set || kinds.contains(&message.kind),
            &format!("{field} does not apply to the kind {kind:?}"),
        )
    })
}

fn user_headers(message: &NewMessage) -> Headers {
    message
        .headers
        .iter()
        .map(|header| (header.name.clone(), header.value.clone()))
        .collect()
}

fn headers_and_properties(message: &NewMessage) -> Headers {
    let properties = [
        ("content-type", &message.content_type),
        ("correlation-id", &message.correlation_id),
    ];
    let mut headers = user_headers(message);
    headers.extend(
        properties
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value.clone()?))),
    );
    headers
}
