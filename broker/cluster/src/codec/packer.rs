//! Packs records into messages of bounded size.

use bytes::Bytes;
use mainstem_core::{PeerInterest, PeerMessage, PeerRun, Run};

use super::encode::Encoder;
use crate::urls::ClientUrls;

/// Target size of a message. Larger runs are split, but a single client message never is.
const TARGET_MESSAGE_BYTES: usize = 128 << 10;

/// Packs records into messages.
#[derive(Default)]
pub(crate) struct Packer {
    encoder: Encoder,
    finished: Vec<Bytes>,
}

impl Packer {
    pub(crate) fn message(&mut self, message: &PeerMessage<'_>) {
        match message {
            PeerMessage::Run(run) => {
                for part in split_run(run.run) {
                    self.put(&PeerMessage::Run(PeerRun { run: part, ..*run }));
                }
            }
            other => self.put(other),
        }
    }

    pub(crate) fn interest(&mut self, interest: &PeerInterest<'_>) {
        self.put(&PeerMessage::Interest(*interest));
    }

    /// Adds the sender's client URLs.
    pub(crate) fn urls(&mut self, urls: &ClientUrls) {
        self.encoder.urls(&urls.tcp);
        self.encoder.websocket_urls(&urls.websocket);
        self.encoder.leaf_urls(&urls.leaf);
    }

    /// Marks the end of the sender's initial interest.
    pub(crate) fn interest_complete(&mut self) {
        self.encoder.interest_complete();
    }

    fn put(&mut self, message: &PeerMessage<'_>) {
        self.encoder.message(message);
        if self.encoder.len() >= TARGET_MESSAGE_BYTES {
            self.finished.push(self.encoder.take());
        }
    }

    /// Whether at least one message has reached the target size.
    pub(crate) fn is_full(&self) -> bool {
        !self.finished.is_empty()
    }

    /// Returns all packed messages, including a partly filled one.
    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        if !self.encoder.is_empty() {
            self.finished.push(self.encoder.take());
        }
        std::mem::take(&mut self.finished)
    }
}

/// Splits a run into parts of about `TARGET_MESSAGE_BYTES`.
fn split_run(run: Run<'_>) -> impl Iterator<Item = Run<'_>> {
    let mut rest = run.entries;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let mut bytes = 0;
        let last_index = rest.iter().position(|entry| {
            bytes += entry.body.len();
            bytes >= TARGET_MESSAGE_BYTES
        });
        let (part, remaining) = rest.split_at(last_index.map_or(rest.len(), |last| last + 1));
        rest = remaining;
        Some(Run { entries: part, ..run })
    })
}
