//! Copies the settings of partition 0 to a topic's other partitions. Format 7.
//!
//! A conditional change commits on partition 0 first, so that a refused one touches no partition. It marks the topic with
//! [`PROPAGATING_KEY`]. If the copying is interrupted, the next change or a client's next lookup finishes it.

use mainstem_streams::version::{self, PROPAGATING_KEY};

use crate::commands::PartitionCommand;
use crate::error::{MODIFIED, Refused, refused};
use crate::scope::Scope;
use crate::settings;
use crate::topic;

/// Maximum passes over a topic whose settings keep changing. The later changes make their own passes.
const MAX_PASSES: usize = 4;

impl Scope<'_> {
    pub(crate) async fn propagate_settings(&self, name: &str) -> Result<(), Refused> {
        let streams = &self.store.streams;
        // A copy can overwrite a concurrent change, so repeat until a pass finds no difference.
        for _ in 0..MAX_PASSES {
            streams.cluster().refresh().await.map_err(refused)?;
            let Some(topic) = self.topic(name) else { break };
            let mut has_copied = false;
            for partition in 1..topic.partitions {
                if let Some(stream) = self.partition_stream(&topic, partition)
                    && let Some(config) = streams.config(self.account(), stream.name())
                    && settings::copied(&topic.config, &config) != *config
                {
                    PartitionCommand::CopySettings
                        .send(self.store, &stream, topic.mark())
                        .await?;
                    has_copied = true;
                }
            }
            if has_copied {
                continue;
            }
            if topic.config.metadata.contains_key(PROPAGATING_KEY)
                && let Some(first) = self.partition_stream(&topic, 0)
            {
                let version = version::stream(topic::first_stream_id(&topic.id), &topic.config);
                let command = PartitionCommand::CopySettings.expecting(Some(version));
                match command.send(self.store, &first, topic.mark()).await {
                    Err((MODIFIED, _)) => continue,
                    unmarked => unmarked?,
                }
            }
            break;
        }
        Ok(())
    }
}
