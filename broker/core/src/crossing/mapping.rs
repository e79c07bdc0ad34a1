//! Subject mappings: a weighted choice among transforms.

use std::cell::Cell;
use std::collections::HashMap;

use super::table::Table;
use super::{DropReason, may_handle};
use crate::account::Account;
use crate::config::MappingConfig;
use crate::inject::mix;
use crate::subject::is_valid_filter;
use crate::transform::SubjectTransform;

const TOTAL_WEIGHT: u64 = 100;

/// What an account's mappings do with a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mapped {
    Same,
    To(Vec<u8>),
    /// The weights leave no destination for it. To its publisher, it looks published.
    Dropped,
    /// The new subject would be invalid or reserved.
    Refused,
}

/// Like [`Mapped`], with the new subject in the caller's buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Same,
    Written,
    Dropped(DropReason),
}

/// Decides a message's weighted and random choices. It is looked for only if there is such a choice.
pub(crate) struct Seed<'a> {
    find: &'a dyn Fn() -> Option<u64>,
    value: Cell<Option<u64>>,
}

impl<'a> Seed<'a> {
    /// Without a seed from `find`, the choices are random.
    pub(crate) fn new(find: &'a dyn Fn() -> Option<u64>) -> Self {
        Self {
            find,
            value: Cell::new(None),
        }
    }

    /// Whether a choice was made, so that another message on the same subject may be mapped differently.
    pub(crate) fn is_used(&self) -> bool {
        self.value.get().is_some()
    }

    /// The salt makes the choices of successive accounts independent.
    fn get(&self, salt: u64) -> u64 {
        let value = self.value.get().or_else(self.find).unwrap_or_else(rand::random);
        self.value.set(Some(value));
        mix(value.wrapping_add(salt))
    }
}

pub(super) struct Mapping {
    source: String,
    /// Each destination with its weight. `None` keeps the subject. Below the total weight, the rest is dropped.
    destinations: Vec<(u64, Option<SubjectTransform>)>,
}

impl Mapping {
    /// Compiles the destinations for `cluster`, or if it has none those for any cluster. Errors are worded as in nats-server.
    pub(super) fn compile(config: &MappingConfig, cluster: &str) -> Result<Self, String> {
        let source = &config.source;
        if !is_valid_filter(source.as_bytes()) {
            return Err("invalid subject".into());
        }
        let mut by_cluster = HashMap::<&str, Vec<_>>::new();
        for (index, destination) in config.destinations.iter().enumerate() {
            let subject = &destination.subject;
            if config.destinations[..index]
                .iter()
                .any(|other| other.subject == *subject)
            {
                return Err(format!("duplicate entry for {subject:?}"));
            }
            let weight = u64::from(destination.weight);
            if weight > TOTAL_WEIGHT {
                return Err("individual weights need to be <= 100".into());
            }
            let transform = (subject != source).then(|| SubjectTransform::new(&**source, &**subject));
            if let Some(error) = transform.as_ref().and_then(SubjectTransform::error) {
                return Err(error.to_string());
            }
            let group = by_cluster
                .entry(destination.cluster.as_deref().unwrap_or_default())
                .or_default();
            group.push((weight, transform));
            if total_weight(group) > TOTAL_WEIGHT {
                return Err("total weight needs to be <= 100".into());
            }
        }
        let own = by_cluster.remove(cluster);
        let mut destinations = own.or_else(|| by_cluster.remove("")).unwrap_or_default();
        if !config.destinations.iter().any(|listed| listed.subject == *source) {
            destinations.push((TOTAL_WEIGHT - total_weight(&destinations), None));
        }
        destinations.retain(|(weight, _)| *weight > 0);
        Ok(Self {
            source: source.clone(),
            destinations,
        })
    }

    pub(super) fn source(&self) -> &str {
        &self.source
    }

    pub(super) fn apply(&self, subject: &[u8], seed: &Seed<'_>, salt: u64, out: &mut Vec<u8>) -> Outcome {
        let mut draw = match self.destinations[..] {
            [(TOTAL_WEIGHT, _)] => 0,
            _ => seed.get(salt) % TOTAL_WEIGHT,
        };
        let chosen = self.destinations.iter().find(|(weight, _)| {
            let is_chosen = draw < *weight;
            draw = draw.saturating_sub(*weight);
            is_chosen
        });
        match chosen {
            None => Outcome::Dropped(DropReason::MappingLoss),
            Some((_, transform)) => rename(transform.as_ref(), subject, || mix(seed.get(salt)), out),
        }
    }

    /// Each result that [`apply`](Self::apply) can have, with its percentage.
    fn outcomes(&self, subject: &[u8]) -> Vec<(u64, Mapped)> {
        let outcome = |(weight, transform): &(u64, Option<SubjectTransform>)| {
            let mut out = Vec::new();
            (
                *weight,
                rename(transform.as_ref(), subject, || 0, &mut out).with_subject(out),
            )
        };
        let lost = TOTAL_WEIGHT - total_weight(&self.destinations);
        let loss = (lost > 0).then_some((lost, Mapped::Dropped));
        self.destinations.iter().map(outcome).chain(loss).collect()
    }
}

fn rename(
    transform: Option<&SubjectTransform>,
    subject: &[u8],
    seed: impl Fn() -> u64,
    out: &mut Vec<u8>,
) -> Outcome {
    let Some(transform) = transform else {
        return Outcome::Same;
    };
    // A JetStream API subject may end in a filter.
    if transform.write(subject, seed, out).is_some()
        && is_valid_filter(out)
        && may_handle(out, transform.dest())
    {
        Outcome::Written
    } else {
        Outcome::Dropped(DropReason::InvalidSubject)
    }
}

impl Outcome {
    fn with_subject(self, written: Vec<u8>) -> Mapped {
        match self {
            Self::Same => Mapped::Same,
            Self::Written => Mapped::To(written),
            Self::Dropped(DropReason::MappingLoss) => Mapped::Dropped,
            Self::Dropped(_) => Mapped::Refused,
        }
    }
}

fn total_weight(destinations: &[(u64, Option<SubjectTransform>)]) -> u64 {
    destinations.iter().map(|(weight, _)| weight).sum()
}

impl Account {
    /// Applies the account's mappings to a message that a client publishes. Permissions apply to the result. Equal
    /// [seeds](super::seed_of) make equal choices, and `None` a random one.
    pub fn map(&self, subject: &[u8], seed: Option<u64>) -> Mapped {
        let mut out = Vec::new();
        let map = |table: &Table| self.map_with(table, subject, &Seed::new(&|| seed), &mut out);
        let outcome = self.crossings.with_table(map);
        outcome.map_or(Mapped::Same, |outcome| outcome.with_subject(out))
    }

    /// The source of the mapping that applies to a subject, and each possible result with its percentage. It has no effect.
    pub fn mapping_outcomes(&self, subject: &[u8]) -> Option<(String, Vec<(u64, Mapped)>)> {
        self.crossings.with_table(|table| {
            let mapping = table.mapping_for(subject)?;
            Some((mapping.source.clone(), mapping.outcomes(subject)))
        })?
    }

    /// Maps one message, and reports it if it is dropped.
    pub(crate) fn map_with(
        &self,
        table: &Table,
        subject: &[u8],
        seed: &Seed<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let outcome = table.map(subject, seed, 0, out);
        if let Outcome::Dropped(reason) = outcome {
            self.report_drop(reason, subject, 1);
        }
        outcome
    }
}
