//! Subject mappings: a weighted choice among transforms.

use std::cell::Cell;
use std::collections::HashMap;

use super::table::Table;
use super::{DropReason, may_handle};
use crate::account::Account;
use crate::config::MappingConfig;
use crate::inject::mix;
use crate::subject::is_valid_filter;
use crate::transform::{InvalidTransform, SubjectTransform};

const TOTAL_WEIGHT: u64 = 100;

/// What an account's mappings do with a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mapped {
    Same,
    To(Vec<u8>),
    /// The mapping's weights total less than 100%, and the message fell into the remainder. Its publisher sees no error.
    Dropped,
    /// The message is refused, because its mapped subject would be invalid or reserved.
    Refused,
}

/// One possible result of a weighted mapping, and the percentage of messages that get it.
pub struct MappedShare {
    pub percent: u64,
    pub mapped: Mapped,
}

/// Like [`Mapped`], with the new subject in the caller's buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Same,
    Written,
    Dropped(DropReason),
}

/// The seed of one message's weighted and random mapping choices. It is computed lazily, since most mappings make no choice.
pub(crate) struct Seed<'a> {
    find: &'a dyn Fn() -> Option<u64>,
    value: Cell<Option<u64>>,
}

impl<'a> Seed<'a> {
    /// Creates a seed that calls `find` on first use. If `find` returns `None`, the seed is random.
    pub(crate) fn new(find: &'a dyn Fn() -> Option<u64>) -> Self {
        Self {
            find,
            value: Cell::new(None),
        }
    }

    /// Whether a mapping made a weighted or random choice, so that another message on the same subject may be mapped differently.
    pub(crate) fn is_used(&self) -> bool {
        self.value.get().is_some()
    }

    /// Returns the seed mixed with `salt`, which makes the choices of successive accounts in a chain independent.
    fn get(&self, salt: u64) -> u64 {
        let value = self.value.get().or_else(self.find).unwrap_or_else(rand::random);
        self.value.set(Some(value));
        mix(value.wrapping_add(salt))
    }
}

/// The reason why a mapping is invalid, worded as in nats-server.
#[derive(Debug, thiserror::Error)]
pub(super) enum MappingError {
    #[error("invalid subject")]
    InvalidSource,
    #[error("duplicate entry for {0:?}")]
    Duplicate(String),
    #[error("individual weights need to be <= 100")]
    Weight,
    #[error("total weight needs to be <= 100")]
    TotalWeight,
    #[error(transparent)]
    Transform(InvalidTransform),
}

/// A compiled subject mapping. If its destinations' weights total less than 100, the remaining share of messages is dropped.
pub(super) struct Mapping {
    source: String,
    destinations: Vec<Destination>,
}

struct Destination {
    /// The percentage of messages that go to this destination.
    weight: u64,
    /// Produces the new subject. Without a transform, the subject is unchanged.
    transform: Option<SubjectTransform>,
}

impl Mapping {
    /// Compiles a mapping with the destinations that name `cluster` or, if there are none, with those that name no cluster.
    pub(super) fn compile(config: &MappingConfig, cluster: &str) -> Result<Self, MappingError> {
        let source = &config.source;
        if !is_valid_filter(source.as_bytes()) {
            return Err(MappingError::InvalidSource);
        }
        // Validate the destinations of all clusters. Weights are totalled per cluster.
        let mut by_cluster = HashMap::<&str, Vec<_>>::new();
        for (index, destination) in config.destinations.iter().enumerate() {
            let subject = &destination.subject;
            if config.destinations[..index]
                .iter()
                .any(|other| other.subject == *subject)
            {
                return Err(MappingError::Duplicate(subject.clone()));
            }
            let weight = u64::from(destination.weight);
            if weight > TOTAL_WEIGHT {
                return Err(MappingError::Weight);
            }
            let transform = (subject != source).then(|| SubjectTransform::new(&**source, &**subject));
            if let Some(error) = transform.as_ref().and_then(SubjectTransform::error) {
                return Err(MappingError::Transform(error.clone()));
            }
            let group = by_cluster
                .entry(destination.cluster.as_deref().unwrap_or_default())
                .or_default();
            group.push(Destination { weight, transform });
            if total_weight(group) > TOTAL_WEIGHT {
                return Err(MappingError::TotalWeight);
            }
        }
        let own = by_cluster.remove(cluster);
        let mut destinations = own.or_else(|| by_cluster.remove("")).unwrap_or_default();
        // The remaining share of messages keeps its subject. If the source is listed as a destination, that share is dropped
        // instead.
        if !config.destinations.iter().any(|listed| listed.subject == *source) {
            destinations.push(Destination {
                weight: TOTAL_WEIGHT - total_weight(&destinations),
                transform: None,
            });
        }
        destinations.retain(|destination| destination.weight > 0);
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
            [
                Destination {
                    weight: TOTAL_WEIGHT, ..
                },
            ] => 0,
            _ => seed.get(salt) % TOTAL_WEIGHT,
        };
        for Destination { weight, transform } in &self.destinations {
            if draw < *weight {
                return rename(transform.as_ref(), subject, || mix(seed.get(salt)), out);
            }
            draw -= weight;
        }
        Outcome::Dropped(DropReason::MappingLoss)
    }

    /// Each result that [`apply`](Self::apply) can have, with its percentage.
    fn outcomes(&self, subject: &[u8]) -> Vec<MappedShare> {
        let mut outcomes = Vec::new();
        for Destination { weight, transform } in &self.destinations {
            let mut out = Vec::new();
            let mapped = rename(transform.as_ref(), subject, || 0, &mut out).with_subject(out);
            outcomes.push(MappedShare {
                percent: *weight,
                mapped,
            });
        }
        let percent = TOTAL_WEIGHT - total_weight(&self.destinations);
        if percent > 0 {
            outcomes.push(MappedShare {
                percent,
                mapped: Mapped::Dropped,
            });
        }
        outcomes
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
    // The result may contain wildcards, because a JetStream API subject can end in a filter.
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

fn total_weight(destinations: &[Destination]) -> u64 {
    destinations.iter().map(|destination| destination.weight).sum()
}

impl Account {
    /// Applies the account's mappings to a message that a client publishes. Permissions apply to the result. Equal
    /// [seeds](super::seed_of) make equal choices, and `None` a random one.
    pub fn map(&self, subject: &[u8], seed: Option<u64>) -> Mapped {
        let mut out = Vec::new();
        let map = |table: &Table| self.map_with(table, subject, &Seed::new(&|| seed), &mut out);
        let outcome = self.imports.with_table(map);
        outcome.map_or(Mapped::Same, |outcome| outcome.with_subject(out))
    }

    /// Returns the source filter of the mapping that applies to a subject, and each possible result. No drop is counted.
    pub fn mapping_outcomes(&self, subject: &[u8]) -> Option<(String, Vec<MappedShare>)> {
        self.imports.with_table(|table| {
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
