//! Reports the outcomes of commands to their waiters.

use std::sync::Arc;

use super::chunk::Waiters;
use super::tickets::Publishers;
use super::undecided::is_undecided;
use crate::command::Outcome;
use crate::error::Error;
use crate::events::{FrontId, Published, Stored, StreamEvents};

/// Batches the outcomes for publishers while they belong to the same frontend and account.
pub(super) struct Responses<'a> {
    events: &'a dyn StreamEvents,
    recipient: Option<Recipient>,
    batch: Vec<PublishOutcomes>,
}

struct Recipient {
    front: FrontId,
    account: Arc<str>,
}

/// A set of publishers with their outcomes.
struct PublishOutcomes {
    publishers: Publishers,
    /// One outcome per publish, or the error for all of them.
    outcomes: Result<Vec<Outcome>, Error>,
}

impl<'a> Responses<'a> {
    pub(super) fn new(events: &'a dyn StreamEvents) -> Self {
        Self {
            events,
            recipient: None,
            batch: Vec::new(),
        }
    }

    pub(super) fn complete(&mut self, waiters: Waiters, outcomes: impl Iterator<Item = Outcome>) {
        self.respond(waiters, Ok(outcomes.collect()));
    }

    pub(super) fn refuse(&mut self, waiters: Waiters, error: &Error) {
        self.respond(waiters, Err(error.clone()));
    }

    /// Reports that the outcome is unknown. A caller sees this as a dropped response channel.
    pub(super) fn abandon(&mut self, waiters: Waiters) {
        if let Waiters::Publishers(_) = waiters {
            self.refuse(waiters, &Error::OutcomeUnknown);
        }
    }

    fn respond(&mut self, waiters: Waiters, outcomes: Result<Vec<Outcome>, Error>) {
        match waiters {
            // The caller may have stopped waiting.
            Waiters::Caller { reply, .. } => drop(reply.send(outcomes)),
            // Splitting publishes can leave an empty remainder. No publish has failed, so their pipeline must not break.
            Waiters::Publishers(publishers) if publishers.len() == 0 => {}
            Waiters::Publishers(publishers) => {
                publishers.trace_commits(outcomes.as_deref());
                if let (Err(error), Some(pipeline)) = (&outcomes, publishers.pipeline()) {
                    pipeline.fail(error);
                }
                let front = publishers.front();
                let account = publishers.account();
                if self
                    .recipient
                    .as_ref()
                    .is_none_or(|last| last.front != front || last.account != *account)
                {
                    self.send();
                    self.recipient = Some(Recipient {
                        front,
                        account: Arc::clone(account),
                    });
                }
                self.batch.push(PublishOutcomes { publishers, outcomes });
            }
        }
    }

    pub(super) fn send(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        if let Some(Recipient { front, account }) = &self.recipient
            && !batch.is_empty()
        {
            let mut published = batch.iter().flat_map(PublishOutcomes::published);
            self.events.on_published(*front, account, &mut published);
        }
    }
}

impl PublishOutcomes {
    fn published(&self) -> impl Iterator<Item = Published<'_>> {
        let wants_unknown = self.publishers.front().wants_all_outcomes();
        let tickets = self.publishers.tickets().enumerate();
        // An unfinished rollup and an undecided publish get their responses separately, when they finish.
        let is_unfinished = move |number: usize| {
            let outcome = self
                .outcomes
                .as_ref()
                .ok()
                .and_then(|outcomes| outcomes.get(number));
            outcome
                .is_some_and(|outcome| matches!(outcome, Outcome::RollingUp { .. }) || is_undecided(outcome))
        };
        tickets
            .filter(move |(number, (_, ticket))| !ticket.is_empty() && !is_unfinished(*number))
            .map(|(number, (stream, ticket))| Published {
                ticket,
                stream,
                total: match self.outcomes.as_ref().map(|outcomes| outcomes.get(number)) {
                    Ok(Some(Outcome::Counted { total, .. })) => total,
                    _ => "",
                },
                result: match &self.outcomes {
                    Ok(outcomes) => outcomes
                        .get(number)
                        .map_or(Err(Error::OutcomeUnknown), to_publish_result),
                    Err(error) => Err(error.clone()),
                },
            })
            .filter(move |published| wants_unknown || !matches!(published.result, Err(Error::OutcomeUnknown)))
    }
}

fn to_publish_result(outcome: &Outcome) -> Result<Stored, Error> {
    match outcome {
        Outcome::Stored { seq } | Outcome::Counted { seq, .. } => Ok(Stored {
            seq: *seq,
            duplicate: false,
        }),
        Outcome::Duplicate { seq } => Ok(Stored {
            seq: *seq,
            duplicate: true,
        }),
        Outcome::Refused(error) => Err(error.clone()),
        _ => Err(Error::NotAvailable),
    }
}
