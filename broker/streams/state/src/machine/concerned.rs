//! Determines which consumers the changes to a stream concern, so that a commit does not cost time for the others.

use std::collections::BTreeSet;

use super::interest::Interest;
use crate::command::ConsumerId;

/// With at most this many consumers, checking all of them is cheaper than recording what changed.
const FEW_CONSUMERS: usize = 4;

/// What one change applies to.
#[derive(Clone, Copy)]
pub(super) enum Scope<'a> {
    Stream,
    /// A message with this subject.
    Subject(&'a [u8]),
    Consumer(ConsumerId),
}

/// The scopes of a stream's changes since they were last taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Concerned {
    is_everyone: bool,
    subjects: Vec<Box<[u8]>>,
    consumers: BTreeSet<ConsumerId>,
}

impl Concerned {
    pub(super) fn add(&mut self, scope: Scope<'_>, consumer_count: usize) {
        if self.is_everyone {
            return;
        }
        // A list as long as that of the consumers saves no work, so their number also bounds its memory.
        let is_worthwhile = consumer_count > FEW_CONSUMERS && self.subjects.len() < consumer_count;
        match scope {
            Scope::Subject(subject) if self.subjects.last().is_some_and(|last| **last == *subject) => {}
            Scope::Subject(subject) if is_worthwhile => self.subjects.push(subject.into()),
            Scope::Consumer(id) if is_worthwhile => {
                self.consumers.insert(id);
            }
            _ => {
                *self = Self {
                    is_everyone: true,
                    ..Self::default()
                };
            }
        }
    }

    /// Returns `None` if every consumer may be concerned.
    pub(super) fn resolve(&self, interest: &Interest) -> Option<BTreeSet<ConsumerId>> {
        if self.is_everyone {
            return None;
        }
        let mut consumers = self.consumers.clone();
        interest.collect_matches(&self.subjects, &mut consumers);
        Some(consumers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::matching::Filters;

    const COUNT: usize = 100;

    fn resolve(scopes: &[Scope<'_>]) -> Option<Vec<ConsumerId>> {
        let mut interest = Interest::default();
        interest.add(ConsumerId(0), &Filters::new(["*.7", "other.>"]));
        for id in 1..COUNT {
            interest.add(ConsumerId(id as _), &Filters::new([format!("device.{id}")]));
        }
        let mut concerned = Concerned::default();
        for scope in scopes {
            concerned.add(*scope, COUNT);
        }
        concerned.resolve(&interest).map(Vec::from_iter)
    }

    #[test]
    fn a_change_concerns_the_consumers_that_it_names_or_matches() {
        let scopes = [
            Scope::Subject(b"device.7"),
            Scope::Subject(b"device.none"),
            Scope::Consumer(ConsumerId(9)),
        ];
        assert_eq!(resolve(&scopes), Some([0, 7, 9].map(ConsumerId).to_vec()));
        assert_eq!(resolve(&[scopes[0], Scope::Stream, scopes[2]]), None);
    }

    #[test]
    fn only_distinct_subjects_fill_the_list() {
        let [one, other] = [Scope::Subject(b"device.1"), Scope::Subject(b"device.2")];
        assert_eq!(resolve(&[one; 2 * COUNT]), Some(vec![ConsumerId(1)]));
        assert_eq!(resolve(&[one, other].repeat(COUNT)), None);
    }
}
