//! A subscription's options, and the subjects of its filter.

use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_core::{address, subject};
use wire_mqtt::{QoS, split_shared_filter};

/// The options of a subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    pub qos: QoS,
    pub no_local: bool,
    pub retain_as_published: bool,
    /// Whether the filter starts with a wildcard, and so matches no topic that starts with `$`.
    pub starts_with_wildcard: bool,
    /// Marks the entry for `a` that the filter `a/#` needs in addition to `a.>`.
    pub is_parent_level: bool,
    /// Set if the filter is `a/#` and the client is not permitted to subscribe to `a` itself.
    pub excludes_parent: bool,
    /// 0 if there is none.
    pub subscription_id: u32,
}

impl Options {
    #[inline]
    pub(crate) fn to_bits(self) -> u8 {
        self.qos as u8
            | u8::from(self.no_local) << 2
            | u8::from(self.retain_as_published) << 3
            | u8::from(self.starts_with_wildcard) << 4
            | u8::from(self.is_parent_level) << 5
            | u8::from(self.excludes_parent) << 6
    }

    #[inline]
    pub(crate) fn from_bits(bits: u8, subscription_id: u32) -> Self {
        Self {
            qos: QoS::from_bits(bits & 3).unwrap_or_default(),
            no_local: bits & 4 != 0,
            retain_as_published: bits & 8 != 0,
            starts_with_wildcard: bits & 16 != 0,
            is_parent_level: bits & 32 != 0,
            excludes_parent: bits & 64 != 0,
            subscription_id,
        }
    }

    /// Converts the subscription's topic filter to subject filters.
    pub fn subjects(self, filter: &str) -> Option<Subjects> {
        let mut subjects = Subjects::parse(filter, usize::MAX)?;
        if self.excludes_parent {
            subjects.filters.truncate(1);
        }
        Some(subjects)
    }

    /// Checks whether `principal` may subscribe to `filter`, and returns `None` if not. Sets `excludes_parent` if it may
    /// subscribe to `a/#` but not to `a` itself.
    pub fn authorize(self, principal: &Principal, filter: &str) -> Option<Self> {
        let Subjects { group, filters } = Subjects::parse(filter, subject::MAX_TOKENS)?;
        let group = group.as_deref();
        // One consumer serves all members of a shared subscription, so it cannot skip the subjects that one member is denied.
        let overlaps_deny = |filter: &Vec<u8>| {
            group.is_some_and(|group| principal.denies_any_in_group(filter, group, WildcardScope::Topics))
        };
        let mut allowed = filters
            .iter()
            .map(|filter| principal.may_subscribe(filter, group));
        if !allowed.next()? || filters.iter().any(overlaps_deny) {
            return None;
        }
        Some(Self {
            excludes_parent: self.excludes_parent || allowed.next() == Some(false),
            ..self
        })
    }

    /// The options for the subscription's subject filter at `index`. The second one is the parent level of `#`.
    pub fn for_filter(self, index: usize) -> Self {
        Self {
            is_parent_level: index > 0,
            ..self
        }
    }

    /// The subscription's ID in the core. Messages are encoded once for all connections with equal IDs.
    pub fn id(self, filter: &[u8], group: Option<&[u8]>) -> Vec<u8> {
        let mut id = Vec::with_capacity(5 + filter.len());
        id.push(self.to_bits());
        id.extend_from_slice(&self.subscription_id.to_le_bytes());
        id.extend_from_slice(filter);
        if let Some(group) = group {
            id.push(b' ');
            id.extend_from_slice(group);
        }
        id
    }

    #[inline]
    pub fn from_id(id: &[u8]) -> Self {
        match id {
            [bits, a, b, c, d, ..] => Self::from_bits(*bits, u32::from_le_bytes([*a, *b, *c, *d])),
            _ => Self::default(),
        }
    }
}

/// A topic filter converted to subject filters.
pub struct Subjects {
    /// The group of a shared subscription.
    pub group: Option<Vec<u8>>,
    /// Two for a filter such as `a/#`, which also matches `a`.
    pub filters: Vec<Vec<u8>>,
}

impl Subjects {
    /// Converts a topic filter. Returns `None` if it has too many levels.
    pub fn parse(filter: &str, max_levels: usize) -> Option<Self> {
        let (group, filter) = match split_shared_filter(filter) {
            Some((group, filter)) => (Some(group), filter),
            None => (None, filter),
        };
        if filter.split('/').count() > max_levels {
            return None;
        }
        let mut full = Vec::with_capacity(filter.len());
        let mut parent = None;
        for (index, level) in filter.split('/').enumerate() {
            if level == "#" && index > 0 {
                parent = Some(full.clone());
            }
            if index > 0 {
                full.push(subject::SEPARATOR);
            }
            match level {
                "+" => full.push(b'*'),
                "#" => full.push(b'>'),
                level => address::to_token(level.as_bytes(), &mut full),
            }
        }
        let group = group.map(|group| {
            let mut name = Vec::new();
            address::to_token(group.as_bytes(), &mut name);
            name
        });
        Some(Self {
            group,
            filters: [Some(full), parent].into_iter().flatten().collect(),
        })
    }
}

pub fn starts_with_wildcard(filter: &str) -> bool {
    let filter = split_shared_filter(filter).map_or(filter, |(_, filter)| filter);
    filter.starts_with(['+', '#'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_filters_convert_to_subjects() {
        let subjects = |filter| {
            let subjects = Subjects::parse(filter, 10).map(|subjects| subjects.filters);
            let text = |filter: Vec<u8>| String::from_utf8(filter).unwrap_or_default();
            subjects
                .unwrap_or_default()
                .into_iter()
                .map(text)
                .collect::<Vec<_>>()
        };
        assert_eq!(subjects("a/+/b"), ["a.*.b"]);
        assert_eq!(subjects("a/#"), ["a.>", "a"]);
        assert_eq!(subjects("#"), [">"]);
        assert_eq!(subjects("/+"), ["%00.*"]);
        assert_eq!(subjects("$share/g/a/#"), ["a.>", "a"]);
        assert!(Subjects::parse("a/b/c/d/e/f/g/h/i/j/k", 10).is_none());
    }

    #[test]
    fn options_round_trip_through_the_id() {
        let options = Options {
            qos: QoS::ExactlyOnce,
            no_local: true,
            retain_as_published: true,
            starts_with_wildcard: true,
            is_parent_level: true,
            excludes_parent: true,
            subscription_id: 70_000,
        };
        assert_eq!(Options::from_id(&options.id(b"a.>", None)), options);
    }
}
