//! A queue's lifetime and exclusive owner, stored in the metadata of its stream.

use mainstem_streams::config::{Metadata, Storage};

const TRANSIENT_KEY: &str = "mainstem.queue.transient";
const AUTO_DELETE_KEY: &str = "mainstem.queue.auto_delete";
const OWNER_KEY: &str = "mainstem.queue.owner";

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Lifetime {
    /// The messages are lost when all of the queue's replicas restart.
    pub is_transient: bool,
    /// The queue is deleted when its last consumer leaves.
    pub is_auto_delete: bool,
    /// The connection of an exclusive queue. Only it may read or change the queue, which is deleted when it closes.
    pub owner: Option<Box<str>>,
}

/// The subject that an exclusive queue's connection subscribes to, so that all nodes can see that it is alive. Nothing is
/// published to it.
pub fn owner_subject(owner: &str) -> String {
    format!("$AMQP.owner.{owner}")
}

impl Lifetime {
    pub(crate) fn add_to(&self, metadata: &mut Metadata) {
        let flags = [
            (TRANSIENT_KEY, self.is_transient),
            (AUTO_DELETE_KEY, self.is_auto_delete),
        ];
        let set = flags.into_iter().filter(|(_, is_set)| *is_set);
        metadata.extend(set.map(|(key, _)| (key.into(), "true".into())));
        metadata.extend(self.owner.iter().map(|owner| (OWNER_KEY.into(), owner.clone())));
    }

    pub fn from_metadata(metadata: &Metadata) -> Self {
        Self {
            is_transient: metadata.contains_key(TRANSIENT_KEY),
            is_auto_delete: metadata.contains_key(AUTO_DELETE_KEY),
            owner: metadata.get(OWNER_KEY).cloned(),
        }
    }

    /// Whether the queue outlasts a restart, and the failure of its clients' nodes.
    pub(crate) fn is_durable(&self) -> bool {
        !self.is_transient && self.owner.is_none()
    }

    /// Whether the queue is deleted once its consumers are lost with their nodes. An exclusive queue goes with its owner instead.
    pub(crate) fn ends_with_lost_consumers(&self) -> bool {
        self.is_auto_delete && self.is_transient && self.owner.is_none()
    }

    pub(crate) fn storage(&self) -> Storage {
        if self.is_durable() {
            Storage::File
        } else {
            Storage::Memory
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetime_round_trips_through_metadata() {
        let lifetime = Lifetime {
            is_auto_delete: true,
            owner: Some("1.2".into()),
            ..Lifetime::default()
        };
        for lifetime in [lifetime, Lifetime::default()] {
            let mut metadata = Metadata::from([("x-queue-type".into(), "classic".into())]);
            lifetime.add_to(&mut metadata);
            assert_eq!(Lifetime::from_metadata(&metadata), lifetime);
        }
    }
}
