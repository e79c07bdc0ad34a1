//! Keeps the stream commands from damaging a topic, a queue or the broker's own state.

use anyhow::{Context as _, Result, bail};
use mainstem_core::reserved;
use mainstem_streams_model::kind::{StreamKind, TOPIC_KEY};

use crate::errors::Denied;
use crate::jetstream::STREAM_NOT_FOUND;
use crate::response::none_if;
use crate::{Server, errln};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Delete,
    Purge,
    Update,
}

impl Change {
    fn verb(self) -> &'static str {
        match self {
            Self::Delete => "rm",
            Self::Purge => "purge",
            Self::Update => "update",
        }
    }
}

impl Server {
    /// Fails if the stream backs a topic, a queue or broker state, with an error that names the command to use instead.
    pub(crate) async fn ensure_changeable(&self, stream: &str, change: Change) -> Result<()> {
        let verb = change.verb();
        let escape = format!("`mainstem stream {verb} --allow-internal` skips this check");
        let kind = match StreamKind::from_reserved_name(stream) {
            Some(kind) => kind,
            None => {
                let has_topic_key = self.has_topic_key(stream).await.with_context(|| {
                    format!("cannot check whether stream {stream} is a partition of a topic ({escape})")
                })?;
                StreamKind::classify(stream, has_topic_key)
            }
        };
        match objection_to(stream, kind, change) {
            Some(objection) => bail!("stream {stream} {objection}\n{escape}"),
            None => Ok(()),
        }
    }

    async fn has_topic_key(&self, stream: &str) -> Result<bool> {
        let info = self.unless_denied("STREAM.INFO.", self.stream_info(stream));
        match none_if(STREAM_NOT_FOUND, info.await) {
            // Proceed if STREAM.INFO is denied: deleting or purging a stream must not need that permission as well.
            Err(error) if error.is::<Denied>() => {
                errln!("warning: without permission for STREAM.INFO, a topic's partition is not recognized");
                Ok(false)
            }
            info => Ok(info?.is_some_and(|info| info.config.metadata.contains_key(TOPIC_KEY))),
        }
    }
}

/// Explains why the stream must not be changed and which command to use instead. `None` if the change is harmless or a
/// documented procedure.
fn objection_to(stream: &str, kind: StreamKind, change: Change) -> Option<String> {
    Some(match kind {
        StreamKind::Plain => return None,
        StreamKind::Queue if change == Change::Update => "holds a queue: use `mainstem policy`".to_owned(),
        StreamKind::Queue => {
            let queue = quote(&mainstem_queues::queue_of(stream).unwrap_or_default());
            format!("holds a queue: use `mainstem queue {} {queue}`", change.verb())
        }
        StreamKind::Partition => {
            let topic = quote(&stream.split(':').next().unwrap_or(stream).replace('=', "."));
            let verb = change.verb();
            format!("is a partition of a Kafka topic: use `mainstem topic {verb} {topic}`")
        }
        StreamKind::Internal => format!(
            "holds the broker's own state: {}",
            alternative_command(stream, change)?
        ),
    })
}

fn alternative_command(stream: &str, change: Change) -> Option<&'static str> {
    Some(match (stream, change) {
        (_, Change::Update) => "the broker maintains it",
        (reserved::UNDELIVERABLE, Change::Purge) | (reserved::SCHEMAS, Change::Delete) => return None,
        (reserved::UNDELIVERABLE, _) => "empty it with `mainstem stream purge`",
        (reserved::SCHEMAS, _) => "reset the registry with `mainstem stream rm`",
        (reserved::EXCHANGES, _) => "use `mainstem exchange rm` or `mainstem exchange unbind`",
        (reserved::POLICIES, _) => "use `mainstem policy rm`",
        (reserved::MQTT_SESSIONS | reserved::MQTT_MESSAGES, _) => {
            "delete sessions with `mainstem mqtt clients rm`"
        }
        (reserved::MQTT_RETAINED, _) => "use `mainstem mqtt retained rm`",
        (reserved::KAFKA_OFFSETS, _) => {
            "list groups with `mainstem kafka groups`, and delete them in the console or with kafka-consumer-groups.sh"
        }
        _ => "the broker maintains it",
    })
}

/// Quotes a name for use as a shell argument.
fn quote(name: &str) -> String {
    if name.chars().all(|c| c.is_alphanumeric() || "._-/".contains(c)) {
        name.to_owned()
    } else {
        format!("'{}'", name.replace('\'', r"'\''"))
    }
}
