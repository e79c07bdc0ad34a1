//! Drops repeated entries from requests whose results can be much larger than the entries.

use foldhash::{HashMap, HashSet};

/// Keeps the first occurrence of each name.
pub(crate) fn unique_names(mut names: Vec<String>) -> Vec<String> {
    let mut seen = HashSet::default();
    names.retain(|name| seen.insert(name.clone()));
    names
}

/// Keeps the first occurrence of each partition. A topic can legitimately appear several times.
pub(crate) fn retain_unique_partitions<'a, P: 'a>(
    topics: impl Iterator<Item = (&'a String, &'a mut Vec<P>)>,
    number: fn(&P) -> i32,
) {
    let mut seen = HashMap::<&String, HashSet<i32>>::default();
    for (topic, partitions) in topics {
        let seen = seen.entry(topic).or_default();
        partitions.retain(|partition| seen.insert(number(partition)));
    }
}
