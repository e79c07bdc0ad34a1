//! Stores an exported message again, under the importing user's permissions.

use front_clients::nats;
use mainstem_auth::Actor;
use mainstem_core::auth::Principal;
use mainstem_core::subject;
use mainstem_message::amqp;
use mainstem_message::import::sanitize;
use mainstem_queues::{permissions, stream_name_of, subject_by_priority};
use mainstem_record::Origin;
use mainstem_streams::StreamKind;
use wire_amqp::Properties;

use super::exported::{Exported, short_bytes};
use super::model::{ExportedMessage, ImportQuery, Imported, SourceKind};
use super::publish::check_subject;
use super::{authorize, require};
use crate::access::audit::audit_publish;
use crate::{Kind, Result, Service};

impl Service {
    /// Imports one exported message. Returns once it is stored, except for a retained message of QoS 0.
    pub async fn import_message(
        &self,
        actor: &Actor,
        query: &ImportQuery,
        message: ExportedMessage,
    ) -> Result<Imported> {
        let principal = actor.principal();
        let name = &query.name;
        let target = if query.kind == SourceKind::Retained {
            message.address.clone()
        } else {
            name.clone()
        };
        let work = async {
            let message = Exported::decode(message)?;
            match query.kind {
                SourceKind::Queue => self.import_to_queue(principal, name, &message).await,
                SourceKind::Topic => self.import_to_topic(principal, name, &message).await,
                SourceKind::Retained => self.import_retained(principal, &message).await,
                SourceKind::Stream => {
                    self.import_to_stream(principal, name, ("stream", name), &message.address, &message)
                        .await
                }
                SourceKind::Bucket => {
                    let subject = format!("$KV.{name}.{}", message.address);
                    self.import_to_stream(
                        principal,
                        &format!("KV_{name}"),
                        ("bucket", name),
                        &subject,
                        &message,
                    )
                    .await
                }
            }
        };
        let action = format!("{:?}.import", query.kind).to_lowercase();
        audit_publish(actor, &action, &target, work).await
    }

    /// Stores a message directly in the queue, bypassing the exchanges, which could route it to other queues by its key or its
    /// `CC` header.
    async fn import_to_queue(
        &self,
        principal: &Principal,
        name: &str,
        message: &Exported,
    ) -> Result<Imported> {
        permissions::publish(principal, "", name.as_bytes())?;
        let queue = self
            .find_stream(principal, &stream_name_of(name), ("queue", name))
            .await?;
        let payload = message.payload();
        if principal.check_payload(payload.len()).is_err() {
            return Err(Kind::TooLarge.with(format!(
                "the message exceeds max_payload of {} bytes",
                principal.max_payload()
            )));
        }
        let mut omitted = Vec::new();
        let exported = message.amqp_properties()?;
        let mut properties = Properties::parse(&exported).map_err(|error| Kind::Invalid.with(error))?;
        // Consumers rely on the broker to have checked `user_id`.
        let user = principal.user().unwrap_or("guest").as_bytes();
        if properties.user_id.take_if(|id| id.0 != user).is_some() {
            omitted.push("user_id".to_owned());
        }
        let key = message.address.as_bytes();
        let mut route = message.exchange().filter(|exchange| !exchange.is_empty());
        if let Some(exchange) = route {
            short_bytes(exchange.as_bytes()).and(short_bytes(key))?;
        }
        // Dead-lettering routes by this exchange and key, so keep them only if the user may publish there.
        if route
            .take_if(|exchange| permissions::publish(principal, exchange, key).is_err())
            .is_some()
        {
            omitted.push("route".to_owned());
        }
        let mut encoded = Vec::new();
        wire_amqp::encode::properties(&mut encoded, &properties);
        let block = amqp::encode(route.map(|exchange| (exchange, key)), &encoded);
        let streams = &self.store()?.streams;
        let subject = subject_by_priority(Some(streams), &queue, properties.priority);
        let record = mainstem_queues::build_publish(Origin::AMQP, subject.as_bytes(), &block, payload);
        streams.publishing().store(&queue, &record).await?;
        Ok(Imported {
            duplicate: false,
            omitted,
        })
    }

    async fn import_to_topic(
        &self,
        principal: &Principal,
        name: &str,
        message: &Exported,
    ) -> Result<Imported> {
        let store = self.store()?;
        let scope = store.topics.scope(principal);
        let topic = scope.open_topic(name, false).await?;
        let headers = message.record_headers()?;
        let headers: Vec<_> = headers
            .iter()
            .map(|(name, value)| (name.as_bytes(), value.as_deref()))
            .collect();
        let entry = wire_kafka::RecordContents {
            timestamp_ms: store.topics.now_ms(),
            key: message.key.as_deref(),
            value: message.value.as_deref(),
            headers: &headers,
        };
        let partition = message
            .partition
            .filter(|number| (0..topic.partitions as i32).contains(number));
        let producing = scope.produce(&topic, &[(partition, entry)]).await;
        producing.wait_for_commit().await.pop().transpose()?;
        Ok(Imported::default())
    }

    async fn import_to_stream(
        &self,
        principal: &Principal,
        stream: &str,
        (noun, name): (&str, &str),
        subject: &str,
        message: &Exported,
    ) -> Result<Imported> {
        check_subject(principal, subject.as_bytes(), subject)?;
        authorize(
            StreamKind::from_reserved_name(stream).is_none(),
            "import into the internal stream",
            stream,
        )?;
        let stream = self.find_stream(principal, stream, (noun, name)).await?;
        let config = self.store()?.streams.config(stream.account(), stream.name());
        let mut filters = config.iter().flat_map(|config| &config.subjects);
        // The stream must capture the subject, or the message would go to another stream or to none.
        require(
            filters.any(|filter| subject::is_subset(subject.as_bytes(), filter.as_bytes())),
            &format!("{noun} {name:?} does not capture the subject {subject:?}"),
        )?;
        let block = sanitize(&message.to_header_block()?);
        let publish = nats::Publish {
            subject,
            block: &block,
            payload: message.payload(),
            ..nats::Publish::default()
        };
        let client = nats::Client::connect(&self.clients, principal);
        let receipt = client.publish(&publish).await?.await?;
        Ok(Imported {
            duplicate: receipt.duplicate,
            omitted: Vec::new(),
        })
    }

    async fn import_retained(&self, principal: &Principal, message: &Exported) -> Result<Imported> {
        let qos = message.numeric_property("qos")?.unwrap_or(1);
        let block = message.to_header_block()?;
        let mut client = self.mqtt_publisher(principal, &message.address).await?;
        client
            .retain(&message.address, qos, &block, message.payload())
            .await?;
        client.confirm().await?;
        client.disconnect().await;
        Ok(Imported::default())
    }
}
