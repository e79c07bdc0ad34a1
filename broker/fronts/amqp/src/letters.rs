//! Exchanges, for those who do not publish by AMQP: dead letters of queues, and other nodes.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstem_queues::{Routed, Routes, name_of};
use mainstem_streams::error::Error;
use mainstem_streams::{Asked, StreamRef, Streams};
use mainstem_topology::{Message, Refusal, Topologies};
use wire_amqp::Properties;

use crate::captures::Captures;
use crate::properties::Stored;

/// How often it is looked whether a queue is gone.
const LOOKS: usize = 100;
const PAUSE: Duration = Duration::from_millis(100);

/// The exchanges of a node's accounts, since streams have started.
#[derive(Default)]
pub struct Exchanges {
    parts: OnceLock<(Weak<Topologies>, Weak<Streams>)>,
    /// What else is published to.
    pub(crate) captures: Arc<Captures>,
}

impl Exchanges {
    /// There are streams now.
    pub fn open(&self, topologies: &Arc<Topologies>, streams: &Arc<Streams>) {
        // There is one of these for each start of streams.
        let _ = self
            .parts
            .set((Arc::downgrade(topologies), Arc::downgrade(streams)));
    }

    fn topologies(&self) -> Option<Arc<Topologies>> {
        self.parts.get()?.0.upgrade()
    }

    /// A queue is being removed that nobody uses: its bindings go with it.
    pub fn forget(&self, queue: &StreamRef) {
        let (Some((topologies, streams)), queue) = (self.parts.get().cloned(), queue.clone()) else {
            return;
        };
        tokio::spawn(async move {
            for _ in 0..LOOKS {
                tokio::time::sleep(PAUSE).await;
                let (Some(topologies), Some(streams)) = (topologies.upgrade(), streams.upgrade()) else {
                    return;
                };
                if streams.find(queue.account(), queue.name()).is_ok() {
                    continue;
                }
                if let Ok(topology) = topologies.of(queue.account()).await
                    && let Err(error) = topology.forget_queue(&name_of(&queue)).await
                {
                    tracing::warn!("failed to remove the bindings of deleted queue {queue:?}: {error}");
                }
                return;
            }
        });
    }

    /// As [`Outlet::captures_changed`](mainstem_streams::Outlet::captures_changed).
    pub fn captures_changed(&self, stream: &StreamRef, old: &[Box<str>], new: &[Box<str>]) {
        self.captures.changed(stream, old, new);
    }

    /// The question of another node is about exchanges.
    pub fn is_question(question: &[u8]) -> bool {
        Topologies::is_question(question)
    }

    /// What other nodes ask; `None`: they have to ask elsewhere.
    pub fn asked(&self, question: Bytes) -> Asked {
        match self.topologies() {
            Some(topologies) => Box::pin(topologies.answer(question)),
            None => Box::pin(std::future::ready(None)),
        }
    }
}

impl Routes for Exchanges {
    fn route<'a>(
        &'a self,
        account: &'a str,
        exchange: &'a str,
        keys: &'a [Box<str>],
        headers: &'a [u8],
    ) -> Routed<'a> {
        Box::pin(async move {
            if exchange.is_empty() {
                return Ok(keys.to_vec());
            }
            let topologies = self.topologies().ok_or(Error::NotAvailable)?;
            let topology = topologies.of(account).await?;
            let stored = Stored::read(headers, "");
            let keys: Vec<&[u8]> = keys.iter().map(|key| key.as_bytes()).collect();
            let message = Message {
                keys: &keys,
                properties: &Properties::parse(&stored.properties).unwrap_or_default(),
            };
            let mut queues = Vec::new();
            match topology.route(exchange, &message, |name| queues.push(name.into())) {
                Err(Refusal::Stale) => Err(Error::NotAvailable),
                _ => Ok(queues),
            }
        })
    }
}
