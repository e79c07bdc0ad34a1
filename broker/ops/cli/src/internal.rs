//! Keeps the stream commands from damaging a topic, a queue or the broker's own state.

use anyhow::{Context as _, Result, bail};
use mainstem_core::reserved;
use mainstem_streams_model::kind::{StreamKind, TOPIC_KEY};
use serde_json::{Value, json};

use crate::{Server, api_result};

const STREAM_NOT_FOUND: u64 = 10059;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    Delete,
    Purge,
}

impl Server {
    /// Fails if the stream backs a topic, a queue or broker state, with an error that names the command to use instead.
    pub(crate) async fn ensure_removable(&self, stream: &str, removal: Removal) -> Result<()> {
        let verb = match removal {
            Removal::Delete => "rm",
            Removal::Purge => "purge",
        };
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
        match removal_objection(stream, kind, removal) {
            Some(objection) => bail!("stream {stream} {objection}\n{escape}"),
            None => Ok(()),
        }
    }

    async fn has_topic_key(&self, stream: &str) -> Result<bool> {
        let mut refusal = self.last_server_error.clone();
        let request = json!({});
        let info: Value = tokio::select! {
            info = self.context.request(format!("STREAM.INFO.{stream}"), &request) => info?,
            // Proceed if STREAM.INFO is denied: deleting or purging a stream must not need that permission as well.
            Ok(_) = refusal.wait_for(|text| text.contains("STREAM.INFO.")) => {
                eprintln!("warning: without permission for STREAM.INFO, a topic's partition is not recognized");
                return Ok(false);
            }
        };
        if info["error"]["err_code"] == STREAM_NOT_FOUND {
            return Ok(false);
        }
        Ok(api_result(info)?["config"]["metadata"].get(TOPIC_KEY).is_some())
    }
}

/// Explains why the stream must not be removed and which command to use instead. `None` if the removal is harmless or a
/// documented procedure.
fn removal_objection(stream: &str, kind: StreamKind, removal: Removal) -> Option<String> {
    Some(match kind {
        StreamKind::Plain => return None,
        StreamKind::Queue => {
            let queue = mainstem_queues::queue_of(stream).unwrap_or_default();
            let verb = match removal {
                Removal::Delete => "delete",
                Removal::Purge => "purge",
            };
            format!("holds a queue: use `mainstem queue {verb} {}`", quote(&queue))
        }
        StreamKind::Partition => {
            let topic = stream.split(':').next().unwrap_or(stream).replace('=', ".");
            let delete = format!("`mainstem topic rm {}`", quote(&topic));
            match removal {
                Removal::Delete => format!("is a partition of a Kafka topic: use {delete}"),
                Removal::Purge => format!(
                    "is a partition of a Kafka topic: use the console's Purge or kafka-delete-records.sh, \
                     or delete the topic with {delete}"
                ),
            }
        }
        StreamKind::Internal => format!(
            "holds the broker's own state: {}",
            alternative_command(stream, removal)?
        ),
    })
}

fn alternative_command(stream: &str, removal: Removal) -> Option<&'static str> {
    Some(match (stream, removal) {
        (reserved::UNDELIVERABLE, Removal::Purge) | (reserved::SCHEMAS, Removal::Delete) => return None,
        (reserved::UNDELIVERABLE, _) => "empty it with `mainstem stream purge`",
        (reserved::SCHEMAS, _) => "reset the registry with `mainstem stream rm`",
        (reserved::EXCHANGES, _) => "use `mainstem exchange delete` or `mainstem exchange unbind`",
        (reserved::POLICIES, _) => "use `mainstem policy rm`",
        (reserved::MQTT_SESSIONS | reserved::MQTT_MESSAGES, _) => {
            "delete sessions with `mainstem mqtt kick --forget`"
        }
        (reserved::MQTT_RETAINED, _) => "use `mainstem mqtt retained --delete`",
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
