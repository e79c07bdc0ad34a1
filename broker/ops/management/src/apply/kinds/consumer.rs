//! Durable JetStream consumers.

use mainstem_declarations::kinds::consumer::Consumer;
use mainstem_declarations::kinds::jetstream::{Setting, is_broker_metadata};
use mainstem_declarations::kinds::stream::ConsumerLimits;
use mainstem_streams::StreamDefinition;
use mainstem_streams::config::{ConsumerConfig, Retention, StreamConfig};
use mainstem_streams::matching::is_subset;

use super::stream::{definition, is_lower};
use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::catalog::EntryClass;
use crate::{Kind, Result, version};

impl Handler for Consumer {
    const IMMUTABLE: &[&str] = &[
        "deliver_policy",
        "start_sequence",
        "start_time",
        "ack_policy",
        "replay_policy",
        "max_waiting",
        "flow_control",
        "idle_heartbeat",
        "memory_storage",
    ];

    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        let streams = context
            .service
            .store()?
            .streams
            .definitions(&context.actor.account().name)
            .await;
        read(context, &streams, None).await
    }

    async fn get(&self, context: Context<'_>) -> Result<Option<Existing<Self>>> {
        let stream = definition(context, &self.stream)?;
        Ok(read(context, stream.as_slice(), Some(&self.name)).await?.pop())
    }

    /// The stream's limits are left to the write, because the same plan may change them.
    async fn assess(&mut self, context: Context<'_>, current: Option<&Self>) -> Result<Assessment> {
        let mut assessment = Assessment::default();
        // The defaults of a consumer depend on its stream.
        let Some(StreamDefinition { config: stream, .. }) = definition(context, &self.stream)? else {
            return Ok(assessment);
        };
        *self = describe(context, &stream, self.to_stored())?;
        let Some(current) = current else {
            return Ok(assessment);
        };
        if self.deliver_subject.is_empty() != current.deliver_subject.is_empty() {
            return Err(Kind::Invalid.with("deliver_subject cannot change in place between push and pull"));
        }
        if stream.retention == Retention::Interest {
            if !covers(&self.to_stored(), &current.to_stored()) {
                assessment.data_loss.push("its filter drops subjects, so its interest stream deletes the messages that only it needs".into());
            }
            if is_lower(self.inactive_threshold, current.inactive_threshold) {
                assessment.data_loss.push("inactive_threshold is lower, and an idle consumer is deleted with the messages that only it needs".into());
            }
        }
        Ok(assessment)
    }

    async fn assess_deletion(&self, context: Context<'_>) -> Result<Assessment> {
        let mut assessment = Assessment::default();
        if definition(context, &self.stream)?
            .is_some_and(|stream| stream.config.retention == Retention::Interest)
        {
            assessment
                .data_loss
                .push("its interest stream deletes the messages that only it needs".into());
        }
        Ok(assessment)
    }

    async fn write(&self, context: Context<'_>, _current: Option<&Self>) -> Result<()> {
        context
            .service
            .write_consumer_config(context.actor, &self.stream, &self.name, &self.api_config())
            .await
    }

    async fn delete(&self, context: Context<'_>) -> Result<()> {
        context
            .service
            .delete_consumer(context.actor, &self.stream, &self.name)
            .await
    }
}

async fn read(
    context: Context<'_>,
    definitions: &[StreamDefinition],
    name: Option<&str>,
) -> Result<Vec<Existing<Consumer>>> {
    let streams = &context.service.store()?.streams;
    let mut handles = Vec::new();
    for stream in definitions {
        if !matches!(
            EntryClass::of(&stream.config),
            EntryClass::Queue | EntryClass::Internal
        ) {
            match streams.by_id(stream.id) {
                Some(handle) => handles.push(handle),
                None if definition(context, &stream.config.name)?.is_none() => {}
                None => {
                    return Err(
                        Kind::Unavailable.with(format!("stream {:?} is not ready", stream.config.name))
                    );
                }
            }
        }
    }
    let mut found = Vec::new();
    for consumer in context.service.durable_consumers(handles, name).await? {
        let Some(stream) = definition(context, &consumer.stream)? else {
            continue;
        };
        let config = consumer.config()?;
        let version = version::consumer(consumer.created_ns, &config);
        let is_paused = config.pause_until_ns > streams.wall_ns();
        let mut existing = Existing::new(
            describe(context, &stream.config, config)?,
            version,
            consumer.created_ns,
        );
        if is_paused {
            existing.omissions.push("it is paused".into());
        }
        found.push(existing);
    }
    Ok(found)
}

fn describe(context: Context<'_>, stream: &StreamConfig, config: ConsumerConfig) -> Result<Consumer> {
    let limits = context
        .service
        .store()?
        .streams
        .consumers()
        .consumer_limits(&context.actor.account().name);
    let mut consumer = Consumer::from_stored(&config.without_defaults(stream, &limits)?);
    // Inherited limits are explicit, so that a consumer's description stays the same when a plan changes its stream.
    let inherited = ConsumerLimits::from_stored(&stream.consumer_limits);
    consumer.max_ack_pending = consumer
        .max_ack_pending
        .or(inherited.max_ack_pending.filter(|limit| *limit > 0));
    consumer.inactive_threshold = consumer
        .inactive_threshold
        .or(inherited.inactive_threshold.filter(|limit| limit.0 > 0));
    consumer.stream = stream.name.to_string();
    if EntryClass::of(stream) == EntryClass::Topic {
        consumer.topic = mainstem_topics::partition_of(&stream.name).map(|(topic, _)| topic);
    }
    if consumer.filter_subjects.len() == 1 {
        consumer.filter_subject = consumer.filter_subjects.remove(0);
    }
    consumer.metadata.retain(|key, _| !is_broker_metadata(key));
    Ok(consumer)
}

/// Whether `new` matches every subject that `old` matches.
fn covers(new: &ConsumerConfig, old: &ConsumerConfig) -> bool {
    let new = filters(new);
    filters(old)
        .iter()
        .all(|old| new.iter().any(|new| is_subset(old.as_bytes(), new.as_bytes())))
}

fn filters(config: &ConsumerConfig) -> Vec<&str> {
    let filters = Vec::from_iter(config.filters());
    if filters.is_empty() { vec![">"] } else { filters }
}
