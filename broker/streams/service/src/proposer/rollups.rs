//! Holds back the acknowledgement of a publish until the messages that it rolls up or evicts are gone.

use std::sync::Arc;

use super::chunk::Waiters;
use super::run::Proposer;
use super::tickets::Publishers;
use crate::api::jobs::await_jobs;
use crate::command::{Outcome, StreamId};
use crate::events::{Published, Stored};

impl Proposer {
    /// Acknowledges an entry's [unfinished rollups](Outcome::RollingUp) when they finish. Other publishes do not wait for them.
    pub(super) fn acknowledge_rollups_later(&self, waiters: &[Waiters], outcomes: &[Outcome]) {
        if !outcomes.iter().any(|outcome| rollup_seq(outcome).is_some()) {
            return;
        }
        let mut outcomes = outcomes.iter();
        for waiters in waiters {
            let Waiters::Publishers(publishers) = waiters else {
                outcomes.by_ref().take(waiters.len()).for_each(drop);
                continue;
            };
            for (stream, publishers) in publishers.split(|stream| stream) {
                let seqs: Vec<_> = outcomes.by_ref().take(publishers.len()).map(rollup_seq).collect();
                let is_awaited = publishers
                    .tickets()
                    .zip(&seqs)
                    .any(|((_, ticket), seq)| seq.is_some() && !ticket.is_empty());
                if is_awaited {
                    self.acknowledge_after_jobs(stream, publishers, seqs);
                }
            }
        }
    }

    /// Spawns a task that acknowledges rollups once the stream's jobs finish. `seqs` has one item per publish: the sequence of
    /// an unfinished rollup, or `None` for any other publish.
    fn acknowledge_after_jobs(&self, stream: StreamId, publishers: Publishers, seqs: Vec<Option<u64>>) {
        let stream = self.proposals.stream(stream);
        let events = Arc::clone(&self.proposals.events);
        tokio::spawn(async move {
            let finished = match &stream {
                Some(stream) => await_jobs(stream).await,
                None => Ok(()),
            };
            if finished.is_err() && !publishers.front().wants_all_outcomes() {
                return;
            }
            let mut published = publishers
                .tickets()
                .zip(seqs)
                .filter(|((_, ticket), _)| !ticket.is_empty())
                .filter_map(|((stream, ticket), seq)| {
                    let stored = Stored {
                        seq: seq?,
                        duplicate: false,
                    };
                    Some(Published {
                        ticket,
                        stream,
                        result: finished.clone().map(|()| stored),
                        total: "",
                    })
                });
            events.on_published(publishers.front(), publishers.account(), &mut published);
        });
    }
}

fn rollup_seq(outcome: &Outcome) -> Option<u64> {
    match outcome {
        Outcome::RollingUp { seq } => Some(*seq),
        _ => None,
    }
}
