//! A client that was let in, and what it subscribes to.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use front_common::address;
use mainstem_core::auth::{Principal, Reach};
use mainstem_core::subject;
use wire_mqtt::{QoS, Version, encode, shared};

use crate::consume::outbox::Outbox;
use crate::consume::overlap::Overlaps;
use crate::consume::retained::Replays;
use crate::consume::shared::Shares;
use crate::publish::inbound::Inbound;
use crate::publish::will::Will;
use crate::session::persistence::Saved;
use crate::session::store::Shelf;

/// What each level of a filter adds to its cost, for its nodes in the subject tries.
const LEVEL_COST: usize = 32;
/// Total size of the topics that have an alias towards one client.
const MAX_ALIASED_BYTES: usize = 1 << 20;

pub(crate) struct Client {
    pub(crate) id: Box<str>,
    pub(crate) is_id_assigned: bool,
    /// Replaced on each reload.
    pub(crate) principal: Principal,
    /// The account's limit, cached for the publish path.
    pub(crate) max_payload: usize,
    pub(crate) version: Version,
    /// Without a packet for so long it is taken for gone.
    pub(crate) patience: Option<Duration>,
    /// It is another broker's connection, which gets none of its own messages, and retained ones as such.
    pub(crate) is_bridge: bool,
    /// Longer packets must not be sent to it.
    pub(crate) max_packet_bytes: usize,
    /// Topics that it has given numbers to, the first of which is 1.
    pub(crate) aliases: Vec<Box<str>>,
    /// Numbers of topics that it is sent.
    pub(crate) own_aliases: RefCell<Aliases>,
    pub(crate) will: Option<Will>,
    /// How long the session outlives the connection.
    pub(crate) expiry_s: u32,
    pub(crate) subscriptions: HashMap<Box<str>, Options, foldhash::fast::RandomState>,
    /// The sum of [`filter_cost`] over `subscriptions`.
    pub(crate) filter_cost: usize,
    /// It has, or has had, a subscription with No Local.
    pub(crate) uses_no_local: bool,
    pub(crate) overlaps: Overlaps,
    /// Its publishes [wait](crate::publish::retain) for its retained values.
    pub(crate) defers_publishes: bool,
    pub(crate) inbound: Inbound,
    pub(crate) outbox: Outbox,
    pub(crate) saved: Saved,
    /// Its part in groups; `None`: it was in none.
    pub(crate) shares: Option<Box<Shares>>,
    /// Its account's streams; `None`: there are none here, and all goes with QoS 0.
    pub(crate) shelf: Option<Arc<Shelf>>,
    /// Subjects of live messages that came while retained ones are being looked up: those are older.
    pub(crate) live: RefCell<Option<HashSet<Box<[u8]>>>>,
    pub(crate) replays: Replays,
}

/// A measure, in bytes, of the memory and time that a subscription takes.
pub(crate) fn filter_cost(filter: &str) -> usize {
    filter.len() + LEVEL_COST * filter.split('/').count()
}

impl Client {
    pub(crate) fn insert_subscription(&mut self, filter: &str, options: Options) {
        if options.no_local && !std::mem::replace(&mut self.uses_no_local, true) {
            let mark = self.mark();
            if let Some(will) = &mut self.will {
                will.set_publisher(mark);
            }
        }
        if self.version != Version::V5 {
            self.overlaps.insert(filter, options, &self.subscriptions);
        }
        self.saved.mark_changed(filter);
        if self.subscriptions.insert(filter.into(), options).is_none() {
            self.filter_cost += filter_cost(filter);
        }
    }

    pub(crate) fn remove_subscription(&mut self, filter: &str) -> Option<Options> {
        let options = self.subscriptions.remove(filter)?;
        self.filter_cost -= filter_cost(filter);
        self.saved.mark_changed(filter);
        self.overlaps.remove(filter, options);
        Some(options)
    }

    /// Tells its messages from others', where it does not want its own.
    pub(crate) fn mark(&self) -> u32 {
        crc32c::crc32c(self.id.as_bytes())
    }
}

/// Topics that have a number: the first ones that come, as many as the client wants.
#[derive(Debug, Default)]
pub(crate) struct Aliases {
    most: u16,
    bytes: usize,
    numbers: HashMap<Box<[u8]>, u16, foldhash::fast::RandomState>,
}

/// How a topic is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Alias {
    /// As it is.
    #[default]
    None,
    /// As it is, with a number for the next time.
    New(u16),
    /// By its number alone.
    Known(u16),
}

impl Aliases {
    pub(crate) fn new(most: u16) -> Self {
        Self {
            most,
            ..Self::default()
        }
    }

    pub(crate) fn are_wanted(&self) -> bool {
        self.most > 0
    }

    pub(crate) fn of(&mut self, topic: &[u8]) -> Alias {
        if let Some(number) = self.numbers.get(topic) {
            return Alias::Known(*number);
        }
        if self.numbers.len() >= usize::from(self.most) || self.bytes + topic.len() > MAX_ALIASED_BYTES {
            return Alias::None;
        }
        let next = self.numbers.len() as u16 + 1;
        self.bytes += topic.len();
        self.numbers.insert(topic.into(), next);
        Alias::New(next)
    }

    /// The client was not told of the last one.
    pub(crate) fn take_back(&mut self, topic: &[u8], alias: Alias) {
        if matches!(alias, Alias::New(_)) {
            self.numbers.remove(topic);
            self.bytes -= topic.len();
        }
    }
}

impl Alias {
    /// What stands where the topic does.
    pub(crate) fn topic(self, topic: &[u8]) -> &[u8] {
        match self {
            Self::Known(_) => b"",
            _ => topic,
        }
    }

    pub(crate) fn encode(self, properties: &mut Vec<u8>) {
        if let Self::New(number) | Self::Known(number) = self {
            encode::topic_alias(properties, number);
        }
    }
}

/// How a subscription wants its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) qos: QoS,
    pub(crate) no_local: bool,
    pub(crate) retain_as_published: bool,
    /// The filter begins with a wildcard, which matches no topic that begins with `$`.
    pub(crate) is_wild: bool,
    /// It is the `a` of `a/#`.
    pub(crate) is_above: bool,
    /// Of `a/#` the client may not have `a`.
    pub(crate) is_below: bool,
    /// 0: none.
    pub(crate) subscription_id: u32,
}

impl Options {
    pub(crate) fn to_bits(self) -> u8 {
        self.qos as u8
            | u8::from(self.no_local) << 2
            | u8::from(self.retain_as_published) << 3
            | u8::from(self.is_wild) << 4
            | u8::from(self.is_above) << 5
            | u8::from(self.is_below) << 6
    }

    pub(crate) fn from_bits(bits: u8, subscription_id: u32) -> Self {
        Self {
            qos: QoS::from_bits(bits & 3).unwrap_or_default(),
            no_local: bits & 4 != 0,
            retain_as_published: bits & 8 != 0,
            is_wild: bits & 16 != 0,
            is_above: bits & 32 != 0,
            is_below: bits & 64 != 0,
            subscription_id,
        }
    }

    /// The filter of a subscription with these options, as subjects have it.
    pub(crate) fn subjects(self, filter: &str) -> Option<Subjects> {
        let mut subjects = Subjects::of(filter, usize::MAX)?;
        if self.is_below {
            subjects.filters.truncate(1);
        }
        Some(subjects)
    }

    /// The options under which `principal` may have the subscription: `a/#` may lose `a`. `None` if it may not.
    pub(crate) fn authorize(self, principal: &Principal, filter: &str) -> Option<Self> {
        let Subjects { group, filters } = Subjects::of(filter, subject::MAX_TOKENS)?;
        let group = group.as_deref();
        // One consumer serves all members of a share, so it cannot leave out what one of them is denied.
        let overlaps_deny = |filter: &Vec<u8>| {
            group.is_some_and(|group| principal.denies_any_in_group(filter, group, Reach::Topics))
        };
        let mut allowed = filters
            .iter()
            .map(|filter| principal.may_subscribe(filter, group));
        if !allowed.next()? || filters.iter().any(overlaps_deny) {
            return None;
        }
        Some(Self {
            is_below: self.is_below || allowed.next() == Some(false),
            ..self
        })
    }

    /// Those of the filters of one subscription: the second is the level above `#`.
    pub(crate) fn at(self, index: usize) -> Self {
        Self {
            is_above: index > 0,
            ..self
        }
    }

    /// What the core calls the subscription: equal ones are written once for all connections.
    pub(crate) fn id(self, filter: &[u8], group: Option<&[u8]>) -> Vec<u8> {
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

    pub(crate) fn of_id(id: &[u8]) -> Self {
        match id {
            [bits, a, b, c, d, ..] => Self::from_bits(*bits, u32::from_le_bytes([*a, *b, *c, *d])),
            _ => Self::default(),
        }
    }
}

/// A filter as subjects have it.
pub(crate) struct Subjects {
    /// The group of a shared subscription.
    pub(crate) group: Option<Vec<u8>>,
    /// `a/#` matches `a` as well: that takes two.
    pub(crate) filters: Vec<Vec<u8>>,
}

impl Subjects {
    /// `None`: it has too many levels.
    pub(crate) fn of(filter: &str, max_levels: usize) -> Option<Self> {
        let (group, filter) = match shared(filter) {
            Some((group, filter)) => (Some(group), filter),
            None => (None, filter),
        };
        if filter.split('/').count() > max_levels {
            return None;
        }
        let mut whole = Vec::with_capacity(filter.len());
        let mut above = None;
        for (index, level) in filter.split('/').enumerate() {
            if level == "#" && index > 0 {
                above = Some(whole.clone());
            }
            if index > 0 {
                whole.push(subject::SEPARATOR);
            }
            match level {
                "+" => whole.push(b'*'),
                "#" => whole.push(b'>'),
                level => address::to_token(level.as_bytes(), &mut whole),
            }
        }
        let group = group.map(|group| {
            let mut name = Vec::new();
            address::to_token(group.as_bytes(), &mut name);
            name
        });
        Some(Self {
            group,
            filters: [Some(whole), above].into_iter().flatten().collect(),
        })
    }
}

/// The filter begins with a wildcard.
pub(crate) fn is_wild(filter: &str) -> bool {
    let filter = shared(filter).map_or(filter, |(_, filter)| filter);
    filter.starts_with(['+', '#'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_subjects() {
        let subjects = |filter| {
            let subjects = Subjects::of(filter, 10).map(|subjects| subjects.filters);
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
        assert!(Subjects::of("a/b/c/d/e/f/g/h/i/j/k", 10).is_none());
    }

    #[test]
    fn options_come_back_from_the_id() {
        let options = Options {
            qos: QoS::ExactlyOnce,
            no_local: true,
            retain_as_published: true,
            is_wild: true,
            is_above: true,
            is_below: true,
            subscription_id: 70_000,
        };
        assert_eq!(Options::of_id(&options.id(b"a.>", None)), options);
    }
}
