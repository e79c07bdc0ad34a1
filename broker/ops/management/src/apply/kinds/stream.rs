//! Streams, including those that store buckets.

use mainstem_core::auth::Role;
use mainstem_declarations::data_loss::StreamUpdate;
use mainstem_declarations::kinds::jetstream::is_broker_metadata;
use mainstem_declarations::kinds::stream::{Discard, Stream};
use mainstem_streams::StreamDefinition;
use mainstem_streams::config::{self, StreamLimits, check_stream_update};

use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::catalog::EntryClass;
use crate::{Error, Kind, Result, version};

impl Handler for Stream {
    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        list(context, |class| class == EntryClass::Stream).await
    }

    async fn get(&self, context: Context<'_>) -> Result<Option<Existing<Self>>> {
        get(context, &self.name)
    }

    async fn assess(&mut self, context: Context<'_>, current: Option<&Self>) -> Result<Assessment> {
        if EntryClass::of(&self.config()) != EntryClass::Stream {
            return Err(
                Kind::Invalid.with("its name or metadata is that of a bucket or topic: declare it as one")
            );
        }
        assess(context, self, current).await
    }

    async fn assess_deletion(&self, _context: Context<'_>) -> Result<Assessment> {
        Ok(Assessment {
            data_loss: vec!["its messages and consumers are deleted with it".into()],
            ..Assessment::default()
        })
    }

    async fn write(&self, context: Context<'_>, current: Option<&Self>) -> Result<()> {
        match current {
            Some(_) => update(context, self).await,
            None => create(context, self, "stream.create").await,
        }
    }

    async fn delete(&self, context: Context<'_>) -> Result<()> {
        context.service.delete_stream(context.actor, &self.name).await
    }
}

pub(super) async fn list(
    context: Context<'_>,
    is_wanted: fn(EntryClass) -> bool,
) -> Result<Vec<Existing<Stream>>> {
    let store = context.service.store()?;
    let catalog = context
        .service
        .catalog(&store, &context.actor.account().name)
        .await;
    let entries = catalog.entries.iter().filter(|entry| is_wanted(entry.class));
    entries.map(|entry| describe(context, &entry.stream)).collect()
}

pub(super) fn get(context: Context<'_>, name: &str) -> Result<Option<Existing<Stream>>> {
    match definition(context, name)? {
        Some(stream) if EntryClass::of(&stream.config) != EntryClass::Topic => {
            describe(context, &stream).map(Some)
        }
        _ => Ok(None),
    }
}

pub(super) fn definition(context: Context<'_>, name: &str) -> Result<Option<StreamDefinition>> {
    Ok(context
        .service
        .store()?
        .streams
        .definition(&context.actor.account().name, name))
}

fn describe(context: Context<'_>, stream: &StreamDefinition) -> Result<Existing<Stream>> {
    let declaration = Stream::from_config((*stream.config).clone(), &node_limits(context, &stream.config)?);
    Ok(Existing::new(declaration, version::stream(stream), stream.id.0))
}

/// The limits that a plan checks. The account's are left to the write, because the same plan may raise them.
fn node_limits(context: Context<'_>, config: &config::StreamConfig) -> Result<StreamLimits> {
    let streams = &context.service.store()?.streams;
    Ok(StreamLimits {
        max_stream_bytes: 0,
        max_bytes_required: false,
        ..streams.stream_limits(&context.actor.account().name, config)
    })
}

pub(super) async fn assess(
    context: Context<'_>,
    stream: &mut Stream,
    current: Option<&Stream>,
) -> Result<Assessment> {
    let mut assessment = Assessment::default();
    if let Some(current) = current {
        stream.replicas = stream.replicas.or(current.replicas);
        if stream == current {
            return Ok(assessment);
        }
    } else if definition(context, &stream.name)?
        .is_some_and(|other| EntryClass::of(&other.config) == EntryClass::Topic)
    {
        return Err(Kind::Conflict.with(format!("stream {:?} is a partition of a topic", stream.name)));
    }
    let mut config = stream.config();
    let limits = node_limits(context, &config)?;
    config
        .validate(&limits, false)
        .map_err(|error| Kind::Invalid.with(error))?;
    // The check also applies the settings that sealing implies, so a new stream goes through it too.
    let before = current.map_or_else(|| config.clone(), Stream::config);
    check_stream_update(&before, &mut config)
        .map_err(|error| Kind::Invalid.with(format!("cannot change in place: {error}")))?;
    *stream = Stream {
        replicas: stream.replicas,
        ..Stream::from_config(config, &limits)
    };

    if stream.sealed && current.is_none_or(|current| !current.sealed) {
        assessment
            .warnings
            .push("sealing cannot be undone: no message can be added or deleted afterwards".into());
    }
    if current.is_some_and(|current| stream.consumer_limits != current.consumer_limits) {
        assessment
            .warnings
            .push("unchanged consumers inherit the new consumer_limits only in the next run".into());
    }
    let update = StreamUpdate {
        before: &current.map(Stream::api_config).unwrap_or_default(),
        after: &stream.api_config(),
    };
    assessment.data_loss = context.service.stream_data_loss(context.actor, &update).await?;
    Ok(assessment)
}

/// Compares two limits, where `None` is unlimited.
pub(super) fn is_lower<T: Ord>(new: Option<T>, old: Option<T>) -> bool {
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}

/// Creates a stream, and audits that as `action`. Only an update can seal it.
pub(super) async fn create(context: Context<'_>, stream: &Stream, action: &'static str) -> Result<()> {
    let Context { service, actor } = context;
    let name = &stream.name;
    let mut unsealed = Stream {
        sealed: false,
        ..stream.clone()
    };
    if stream.allow_message_counter || stream.allow_message_schedules {
        // These settings allow `discard: new` only as an effect of sealing.
        unsealed.discard = Discard::Old;
    }
    let config = unsealed.api_config();
    let replicas = config["num_replicas"].as_i64().map(|count| count as i32);
    actor
        .change(
            Role::Administrator,
            action,
            name,
            service.create(actor, name, replicas, config),
        )
        .await?;
    if stream.sealed {
        let created = service.store()?.entry(actor, name, ("stream", name)).await?;
        let actor = &actor.expecting(version::stream(&created.stream));
        update(Context { service, actor }, stream).await?;
    }
    Ok(())
}

/// Updates a stream, and keeps what the broker maintains in its configuration.
pub(super) async fn update(context: Context<'_>, stream: &Stream) -> Result<()> {
    let name = &stream.name;
    let stored = definition(context, name)?
        .ok_or_else(|| Error::not_found("stream", name))?
        .config;
    let mut stream = stream.clone();
    stream.replicas.get_or_insert(stored.num_replicas);
    if stream.mirror.is_some() && !stream.is_external_mirror() {
        stream.mirror_direct = stored.mirror_direct;
    }
    for (key, value) in &stored.metadata {
        if is_broker_metadata(key) {
            stream.metadata.insert(key.to_string(), value.to_string());
        }
    }
    context
        .service
        .write_stream_config(context.actor, name, &stream.api_config())
        .await
}
