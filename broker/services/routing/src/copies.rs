//! The destinations that already have a message, so that a publisher's retry reaches only the others.

use std::sync::Arc;

use mainstem_streams::command::StreamId;
use parking_lot::Mutex;

/// The destinations that have committed a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Committed {
    /// The streams that have the message. Sorted when returned by [`Copies::committed`].
    Streams(Vec<StreamId>),
    All,
}

impl Default for Committed {
    fn default() -> Self {
        Self::Streams(Vec::new())
    }
}

/// Shared by all attempts to publish one message. Each attempt skips the recorded destinations, and adds those that commit.
#[derive(Clone, Debug, Default)]
pub struct Copies(Arc<Mutex<Committed>>);

impl From<Committed> for Copies {
    fn from(committed: Committed) -> Self {
        Self(Arc::new(Mutex::new(committed)))
    }
}

impl Copies {
    pub fn committed(&self) -> Committed {
        let mut committed = self.0.lock().clone();
        if let Committed::Streams(streams) = &mut committed {
            streams.sort_unstable();
        }
        committed
    }

    pub(crate) fn add(&self, stream: StreamId) {
        if let Committed::Streams(streams) = &mut *self.0.lock() {
            streams.push(stream);
        }
    }
}
