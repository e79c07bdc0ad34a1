//! What nodes tell each other, as the core hands it out and takes it in. How it becomes bytes is another crate's matter.

use crate::message::Run;
use crate::tap::Source;

/// One thing that a node tells a peer. They are to arrive in the order in which they were taken.
#[derive(Clone, Copy)]
pub enum PeerMessage<'a> {
    /// What the sender wants from now on.
    Wanted(Wanted<'a>),
    /// Messages that it has for the receiver's subscriptions.
    Run(PeerRun<'a>),
    /// Messages for whoever takes those of a channel at the receiver, see [`Forwarded`].
    Forward {
        channel: u8,
        account: &'a str,
        origin: Option<PeerOrigin>,
        run: Run<'a>,
    },
    /// A message with a reply subject found nobody: to be told to its publisher, a connection of the receiver.
    Nobody {
        origin: PeerOrigin,
        subject: &'a [u8],
        reply: &'a [u8],
    },
}

/// What a node as a whole wants at one filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted<'a> {
    pub account: &'a str,
    pub filter: &'a [u8],
    /// A queue group; `None`: plain subscriptions.
    pub queue: Option<&'a [u8]>,
    /// Members of the queue group; 1 where there are plain subscriptions. 0: not wanted any more.
    pub count: u32,
}

/// A run for a peer's subscriptions.
#[derive(Clone, Copy)]
pub struct PeerRun<'a> {
    pub account: &'a str,
    /// What decides where it goes, if that is not the subject.
    pub route: Option<&'a [u8]>,
    /// The queue group it is for, one member of it; `None`: plain subscriptions.
    pub queue: Option<&'a [u8]>,
    /// Nobody else gets it: if nobody there takes it, the publisher is to be told.
    pub sole: bool,
    /// Shared taps take it as well.
    pub tapped: bool,
    /// Who published it; `None`: the broker itself.
    pub origin: Option<PeerOrigin>,
    pub run: Run<'a>,
}

/// A connection of the node that sends, or in [`PeerMessage::Nobody`] of the one that receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerOrigin {
    pub worker: u32,
    pub conn: u64,
}

/// Takes what peers forward ([`Node::forward`](crate::Node::forward)), in their order.
pub trait Forwarded: Send + Sync + 'static {
    /// `source.node` is the peer, the account is this node's. Called on the thread that receives from that peer: it must
    /// not block.
    fn take(&self, source: Source, channel: u8, run: &Run<'_>);
}

/// Why a run was not forwarded. Nothing of it has been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    #[error("the node is not connected")]
    NotConnected,
    #[error("send queue for the node is full")]
    Full,
}

/// Why a peer was not added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    #[error("peer limit reached ({})", crate::MAX_PEERS)]
    TooMany,
    #[error("the node is already a peer")]
    Known,
}

/// Messages and bytes to and from a peer since it was added; bytes are headers and payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerTraffic {
    pub in_msgs: u64,
    pub in_bytes: u64,
    pub out_msgs: u64,
    pub out_bytes: u64,
    /// Messages for the peer that were dropped: more waited than may, or it was not connected.
    pub dropped_msgs: u64,
    /// Entries of interest that it has told of: filters, and queue groups of filters.
    pub wanted: u64,
    /// Bytes that wait to be taken by its link, about.
    pub pending_bytes: u64,
}
