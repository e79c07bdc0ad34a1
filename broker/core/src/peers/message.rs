//! Messages between nodes, as the core produces and consumes them. Another crate encodes them.

use crate::message::Run;
use crate::tap::Source;

/// A message from one node to a peer. Messages must arrive in the order in which they were dequeued.
#[derive(Clone, Copy)]
pub enum PeerMessage<'a> {
    /// An update of the sender's interest.
    Interest(PeerInterest<'a>),
    /// Messages for the receiver's subscriptions.
    Run(PeerRun<'a>),
    /// Messages for the receiver's handler of a channel; see [`ForwardReceiver`].
    Forward {
        channel: u8,
        account: &'a str,
        origin: Option<PeerOrigin>,
        run: Run<'a>,
    },
    /// A request from one of the receiver's connections had no subscribers.
    NoResponders {
        origin: PeerOrigin,
        subject: &'a [u8],
        reply: &'a [u8],
    },
}

/// A node's aggregate interest in one filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerInterest<'a> {
    pub account: &'a str,
    pub filter: &'a [u8],
    /// The queue group, or `None` for plain subscriptions.
    pub queue: Option<&'a [u8]>,
    /// The group's member count, or 1 for plain subscriptions. 0 withdraws the interest.
    pub count: u32,
}

/// A run for a peer's subscriptions.
#[derive(Clone, Copy)]
pub struct PeerRun<'a> {
    pub account: &'a str,
    /// The subject used for matching, if it is not the run's.
    pub route: Option<&'a [u8]>,
    /// The queue group of which one member gets the run, or `None` for plain subscriptions.
    pub queue: Option<&'a [u8]>,
    /// The run has no other recipient, so the publisher gets "no responders" if it is not delivered.
    pub sole: bool,
    /// Whether the receiver also passes the run to its taps that capture messages from other nodes.
    pub tapped: bool,
    /// The run was published on the receiver, and no member of its queue group on the sender took it. Format 7.
    pub is_returned: bool,
    /// The whole queue group has declined this stored message once, so a member takes it even if it has no room. Format 8.
    pub is_last_offer: bool,
    /// The peers that have returned the run before, as a bit set that only the publisher's node interprets. Format 7.
    pub declined_peers: u16,
    /// The publisher, or `None` for the broker's own messages.
    pub origin: Option<PeerOrigin>,
    pub run: Run<'a>,
}

/// A connection of the sending node, or in [`PeerMessage::NoResponders`] and a returned run of the receiving one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerOrigin {
    pub worker: u32,
    pub conn: u64,
}

/// Receives the runs that peers forward ([`Node::forward`](crate::Node::forward)), in order.
pub trait ForwardReceiver: Send + Sync + 'static {
    /// `source.node` is the peer, and `source.account` a local account ID. Runs on the thread that receives from that peer, and
    /// must not block.
    fn take(&self, source: Source, channel: u8, run: &Run<'_>);
}

/// The reason why a run was not forwarded. None of it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    #[error("the node is not connected")]
    NotConnected,
    #[error("send queue for the node is full")]
    Full,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    #[error("peer limit reached ({})", crate::MAX_PEERS)]
    TooMany,
    #[error("the node is already a peer")]
    AlreadyAdded,
}

/// Traffic to and from a peer since it was added. Bytes include headers and payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerTraffic {
    pub in_msgs: u64,
    pub in_bytes: u64,
    pub out_msgs: u64,
    pub out_bytes: u64,
    /// Messages dropped because the peer's queue was full or its link closed.
    pub dropped_msgs: u64,
    /// Interest entries that the peer has announced: one per filter and queue group.
    pub interest_entries: u64,
    /// Approximate size of the peer's queue.
    pub pending_bytes: u64,
}
