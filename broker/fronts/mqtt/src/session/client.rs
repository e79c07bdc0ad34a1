//! The state of a connected client, and its subscription options and filters.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::auth::Principal;
use mainstem_mqtt_store::presence::Presence;
use mainstem_mqtt_store::store::AccountStreams;
use mainstem_mqtt_store::subscription::Options;
use mainstem_mqtt_store::will::Will;
use wire_mqtt::{Version, encode};

use crate::consume::outbox::Outbox;
use crate::consume::overlap::Overlaps;
use crate::consume::retained::Replays;
use crate::consume::shared::SharedSubscriptions;
use crate::publish::inbound::Inbound;
use crate::session::persistence::SaveState;

/// What each level of a filter adds to its cost, for its nodes in the subject tries.
const LEVEL_COST: usize = 32;
/// Limit on the total size of the aliased topics sent to one client.
const MAX_ALIASED_BYTES: usize = 1 << 20;

pub(crate) struct Client {
    pub(crate) id: Box<str>,
    pub(crate) is_id_assigned: bool,
    /// Replaced on each reload.
    pub(crate) principal: Principal,
    /// The account's payload size limit, cached for the publish path.
    pub(crate) max_payload: usize,
    pub(crate) version: Version,
    /// The client is disconnected after this long without a packet: 1.5 times its keep alive.
    pub(crate) keep_alive_timeout: Option<Duration>,
    /// Whether it is another broker's bridge. All its subscriptions get No Local and Retain As Published.
    pub(crate) is_bridge: bool,
    /// The client's Maximum Packet Size.
    pub(crate) max_packet_bytes: usize,
    /// Topics that the client has aliased. Index 0 is alias 1.
    pub(crate) incoming_aliases: Vec<Box<str>>,
    /// Topic aliases for messages sent to the client.
    pub(crate) outgoing_aliases: RefCell<Aliases>,
    pub(crate) will: Option<Will>,
    /// The session expiry interval.
    pub(crate) expiry_s: u32,
    pub(crate) subscriptions: HashMap<Box<str>, Options, foldhash::fast::RandomState>,
    /// The sum of [`filter_cost`] over `subscriptions`.
    pub(crate) filter_cost: usize,
    /// Whether it has, or has had, a subscription with No Local.
    pub(crate) uses_no_local: bool,
    pub(crate) overlaps: Overlaps,
    /// Whether its publishes [wait](crate::publish::retain) for its retained values to be committed.
    pub(crate) defers_publishes: bool,
    pub(crate) inbound: Inbound,
    pub(crate) outbox: Outbox,
    pub(crate) save_state: SaveState,
    /// The client's shared subscriptions; `None` until it joins one.
    pub(crate) shares: Option<Box<SharedSubscriptions>>,
    /// The account's MQTT streams; `None` if it has none on this node, which limits the client to QoS 0.
    pub(crate) account_streams: Option<Arc<AccountStreams>>,
    pub(crate) presence: Option<Presence>,
    /// Subjects of live messages delivered during a retained replay. Their retained values are older, and are skipped.
    pub(crate) live_subjects: RefCell<Option<HashSet<Box<[u8]>>>>,
    pub(crate) replays: Replays,
    pub(crate) stream_end: StreamEnd,
}

/// The end of the message stream as a cluster node last read it for a client's new subscriptions.
#[derive(Default)]
pub(crate) struct StreamEnd {
    pub(crate) last_seq: u64,
    /// The client's input up to this offset had arrived before the read, so the SUBSCRIBEs in it need no other.
    pub(crate) input_offset: u64,
}

/// A measure, in bytes, of the memory and time that a subscription takes.
pub(crate) fn filter_cost(filter: &str) -> usize {
    filter.len() + LEVEL_COST * filter.split('/').count()
}

impl Client {
    pub(crate) fn insert_subscription(&mut self, filter: &str, options: Options) {
        if options.no_local && !std::mem::replace(&mut self.uses_no_local, true) {
            let mark = self.publisher_mark();
            if let Some(will) = &mut self.will {
                will.set_publisher(mark);
            }
        }
        if self.version != Version::V5 {
            self.overlaps.insert(filter, options, &self.subscriptions);
        }
        self.save_state.mark_changed(filter);
        if self.subscriptions.insert(filter.into(), options).is_none() {
            self.filter_cost += filter_cost(filter);
        }
    }

    pub(crate) fn remove_subscription(&mut self, filter: &str) -> Option<Options> {
        let options = self.subscriptions.remove(filter)?;
        self.filter_cost -= filter_cost(filter);
        self.save_state.mark_changed(filter);
        self.overlaps.remove(filter, options);
        Some(options)
    }

    /// A hash of the client ID that marks its messages, for No Local subscriptions.
    pub(crate) fn publisher_mark(&self) -> u32 {
        crc_fast::crc32_iscsi(self.id.as_bytes())
    }
}

/// Outgoing topic aliases, assigned first come, first served up to the client's maximum.
#[derive(Debug, Default)]
pub(crate) struct Aliases {
    max: u16,
    bytes: usize,
    numbers: HashMap<Box<[u8]>, u16, foldhash::fast::RandomState>,
}

/// The encoding of a topic in an outgoing PUBLISH.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Alias {
    /// The full topic, without an alias.
    #[default]
    None,
    /// The full topic, defining this alias.
    New(u16),
    /// Only this previously defined alias.
    Known(u16),
}

impl Aliases {
    pub(crate) fn new(max: u16) -> Self {
        Self {
            max,
            ..Self::default()
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.max > 0
    }

    pub(crate) fn assign(&mut self, topic: &[u8]) -> Alias {
        if let Some(number) = self.numbers.get(topic) {
            return Alias::Known(*number);
        }
        if self.numbers.len() >= usize::from(self.max) || self.bytes + topic.len() > MAX_ALIASED_BYTES {
            return Alias::None;
        }
        let next = self.numbers.len() as u16 + 1;
        self.bytes += topic.len();
        self.numbers.insert(topic.into(), next);
        Alias::New(next)
    }

    /// Undoes the last assignment, because its packet was not sent.
    pub(crate) fn roll_back(&mut self, topic: &[u8], alias: Alias) {
        if matches!(alias, Alias::New(_)) {
            self.numbers.remove(topic);
            self.bytes -= topic.len();
        }
    }
}

impl Alias {
    /// The packet's topic field, which is empty for a known alias.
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
