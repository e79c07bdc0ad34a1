//! Packs records into messages of bounded size.

use bytes::Bytes;
use mainstem_core::{PeerMessage, PeerRun, Run, Wanted};

use super::encode::Encoder;
use crate::urls::ClientUrls;

/// Target size of a message. Larger runs are split, but a single client message never is.
const MESSAGE_BYTES: usize = 128 << 10;

/// Packs records into messages.
#[derive(Default)]
pub(crate) struct Packer {
    encoder: Encoder,
    full: Vec<Bytes>,
}

impl Packer {
    pub(crate) fn message(&mut self, message: &PeerMessage<'_>) {
        match message {
            PeerMessage::Run(run) => {
                for part in parts(run.run) {
                    self.put(&PeerMessage::Run(PeerRun { run: part, ..*run }));
                }
            }
            other => self.put(other),
        }
    }

    pub(crate) fn wanted(&mut self, wanted: &Wanted<'_>) {
        self.put(&PeerMessage::Wanted(*wanted));
    }

    /// Adds the sender's client URLs. `with_websocket` means that the receiver supports the WebSocket record.
    pub(crate) fn urls(&mut self, urls: &ClientUrls, with_websocket: bool) {
        self.encoder.urls(&urls.tcp);
        if with_websocket {
            self.encoder.websocket_urls(&urls.websocket);
        }
    }

    /// Marks the end of the sender's initial interest.
    pub(crate) fn whole(&mut self) {
        self.encoder.whole();
    }

    fn put(&mut self, message: &PeerMessage<'_>) {
        self.encoder.message(message);
        if self.encoder.len() >= MESSAGE_BYTES {
            self.full.push(self.encoder.take());
        }
    }

    /// Whether at least one message has reached the target size.
    pub(crate) fn is_full(&self) -> bool {
        !self.full.is_empty()
    }

    /// Returns all packed messages, including a partly filled one.
    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        if !self.encoder.is_empty() {
            self.full.push(self.encoder.take());
        }
        std::mem::take(&mut self.full)
    }
}

/// Splits a run into parts of about `MESSAGE_BYTES`.
fn parts(run: Run<'_>) -> impl Iterator<Item = Run<'_>> {
    let mut rest = run.entries;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let mut bytes = 0;
        let small = rest.iter().position(|entry| {
            bytes += entry.body.len();
            bytes >= MESSAGE_BYTES
        });
        let (part, behind) = rest.split_at(small.map_or(rest.len(), |last| last + 1));
        rest = behind;
        Some(Run { entries: part, ..run })
    })
}
