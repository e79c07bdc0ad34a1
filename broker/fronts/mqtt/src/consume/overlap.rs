//! Deduplicates live messages for an MQTT 3 client with overlapping subscriptions, since it cannot tell the copies apart.

use std::collections::HashMap;

use mainstem_core::interest::{Trie, Value};
use mainstem_core::subject;
use mainstem_mqtt_store::subscription::Options;

/// Above this many subscriptions, the index is built without first checking for overlaps.
const MAX_PAIRWISE_SUBSCRIPTIONS: usize = 16;

/// An index of the client's unshared subscriptions. Most clients need none.
#[derive(Default)]
pub(crate) struct Overlaps(Option<Box<Trie<Ids>>>);

/// Subscription IDs as registered with the core.
#[derive(Clone, Default)]
struct Ids(Vec<Vec<u8>>);

impl Value for Ids {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn subjects(filter: &str, options: Options) -> Vec<Vec<u8>> {
    options
        .subjects(filter)
        .filter(|subjects| subjects.group.is_none())
        .map(|subjects| subjects.filters)
        .unwrap_or_default()
}

impl Overlaps {
    pub(crate) fn insert<S>(
        &mut self,
        filter: &str,
        options: Options,
        others: &HashMap<Box<str>, Options, S>,
    ) {
        if self.0.is_none() && !others.is_empty() {
            let new = subjects(filter, options);
            let mut old = others
                .iter()
                .flat_map(|(filter, options)| subjects(filter, *options));
            if others.len() > MAX_PAIRWISE_SUBSCRIPTIONS
                || old.any(|old| new.iter().any(|new| subject::collide(&old, new)))
            {
                self.0 = Some(Box::default());
                for (filter, options) in others {
                    self.update(filter, *options, true);
                }
            }
        }
        self.update(filter, options, true);
    }

    pub(crate) fn remove(&mut self, filter: &str, options: Options) {
        self.update(filter, options, false);
    }

    fn update(&mut self, filter: &str, options: Options, is_present: bool) {
        let Some(trie) = &mut self.0 else { return };
        for (index, subject) in subjects(filter, options).iter().enumerate() {
            let id = options.for_filter(index).id(subject, None);
            trie.update(subject, |ids| {
                ids.0.retain(|other| *other != id);
                ids.0.extend(is_present.then(|| id.clone()));
            });
        }
    }

    /// Whether another subscription delivers the subject in place of `id`. The highest QoS wins.
    pub(crate) fn is_redundant(&self, subject: &[u8], id: &[u8]) -> bool {
        let Some(trie) = &self.0 else { return false };
        let rank = (Options::from_id(id).qos, id);
        let mut is_indexed = false;
        let mut is_outranked = false;
        trie.visit(subject, &mut |ids| {
            for other in &ids.0 {
                let options = Options::from_id(other);
                is_indexed |= other == id;
                is_outranked |= (options.qos, &other[..]) > rank
                    && !(options.starts_with_wildcard && subject.starts_with(b"$"));
            }
        });
        is_indexed && is_outranked
    }
}
