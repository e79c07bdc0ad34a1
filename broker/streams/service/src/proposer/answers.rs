//! Reports the outcomes of commands to their waiters.

use std::sync::Arc;

use super::chunk::Waiters;
use super::tickets::Publishers;
use crate::command::Outcome;
use crate::error::Error;
use crate::outlet::{FrontId, Outlet, Published, Stored};

/// Batches the outcomes for publishers while they belong to the same frontend and account.
pub(super) struct Answers<'a> {
    outlet: &'a dyn Outlet,
    whose: Option<(FrontId, Arc<str>)>,
    told: Vec<Told>,
}

/// A set of publishers with their outcomes.
struct Told {
    publishers: Publishers,
    /// One outcome per publish, or the error for all of them.
    outcomes: Result<Vec<Outcome>, Error>,
}

impl<'a> Answers<'a> {
    pub(super) fn new(outlet: &'a dyn Outlet) -> Self {
        Self {
            outlet,
            whose: None,
            told: Vec::new(),
        }
    }

    pub(super) fn answer(&mut self, waiters: Waiters, outcomes: impl Iterator<Item = Outcome>) {
        self.tell(waiters, Ok(outcomes.collect()));
    }

    pub(super) fn refuse(&mut self, waiters: Waiters, error: &Error) {
        self.tell(waiters, Err(error.clone()));
    }

    /// Reports that the outcome is unknown. A caller sees this as a dropped response channel.
    pub(super) fn let_go(&mut self, waiters: Waiters) {
        if let Waiters::Publishers(_) = waiters {
            self.refuse(waiters, &Error::OutcomeUnknown);
        }
    }

    fn tell(&mut self, waiters: Waiters, outcomes: Result<Vec<Outcome>, Error>) {
        match waiters {
            // The caller may have stopped waiting.
            Waiters::Caller { tell, .. } => drop(tell.send(outcomes)),
            Waiters::Publishers(publishers) => {
                if let (Err(error), Some(pipeline)) = (&outcomes, publishers.pipeline()) {
                    pipeline.fail(error);
                }
                let (front, account) = (publishers.front(), publishers.account());
                let is_same = |(of, whose): &(FrontId, Arc<str>)| *of == front && whose == account;
                if !self.whose.as_ref().is_some_and(is_same) {
                    self.send();
                    self.whose = Some((front, Arc::clone(account)));
                }
                self.told.push(Told { publishers, outcomes });
            }
        }
    }

    pub(super) fn send(&mut self) {
        let told = std::mem::take(&mut self.told);
        if let (Some((front, account)), false) = (&self.whose, told.is_empty()) {
            let mut published = told.iter().flat_map(Told::published);
            self.outlet.published(*front, account, &mut published);
        }
    }
}

impl Told {
    fn published(&self) -> impl Iterator<Item = Published<'_>> {
        let wants_unknown = self.publishers.front().wants_every_answer();
        let tickets = self.publishers.tickets().enumerate();
        tickets
            .filter(|(_, (_, ticket))| !ticket.is_empty())
            .map(|(number, (stream, ticket))| Published {
                ticket,
                stream,
                total: match self.outcomes.as_ref().map(|outcomes| outcomes.get(number)) {
                    Ok(Some(Outcome::Counted { total, .. })) => total,
                    _ => "",
                },
                result: match &self.outcomes {
                    Ok(outcomes) => outcomes.get(number).map_or(Err(Error::OutcomeUnknown), stored),
                    Err(error) => Err(error.clone()),
                },
            })
            .filter(move |published| wants_unknown || !matches!(published.result, Err(Error::OutcomeUnknown)))
    }
}

fn stored(outcome: &Outcome) -> Result<Stored, Error> {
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
