//! Leaf links: connections that join an account to an account of another server.
//!
//! A link has no subscriptions. Its remote side's [interest] is kept in the node-wide trie of every node, so the publisher's node
//! decides which links get a message, and for which queue groups ([route]). The link's worker then writes one frame. In the other
//! direction, a [feed] tells the remote side what the account is interested in. The protocol belongs to the frontend.

mod account;
mod admission;
mod deliver;
mod domains;
mod election;
mod feed;
mod interest;
mod link;
mod loops;
mod permitted;
mod publisher;
mod remote;
mod route;
mod rules;
#[cfg(test)]
mod tests;

pub use self::account::RemoteSide;
pub use self::admission::{DENIAL_NOTICE, private_inbox};
pub(crate) use self::admission::{is_copy_inbox, is_copy_only};
pub(crate) use self::deliver::{Ingress, LocalLinks, Sender, split_delivery};
pub use self::domains::{Claimant, DomainStatus};
pub(crate) use self::election::ElectionState;
pub(crate) use self::feed::Feeds;
pub(crate) use self::interest::{LinkList, is_for_links};
pub use self::link::LeafLink;
pub use self::publisher::LinkPublisher;
pub(crate) use self::route::{LinkRoute, workers_of};
pub(crate) use self::rules::{RULE_TOKENS, crosses};
use crate::config::SubjectPermission;

/// This server's role in a leaf link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// This server is the hub, and `origin` names the leaf's cluster. A message from that cluster is never sent back to it.
    Hub { origin: String },
    /// This server is the leaf, and `remote` names the hub's cluster and account. Among an account's links to the same
    /// `remote`, on all nodes, one is active.
    Spoke { remote: String },
}

/// The subjects that a leaf link may carry in each direction. The permissions of its connection apply too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    pub incoming: SubjectPermission,
    pub outgoing: SubjectPermission,
}

/// Appends the frame that announces interest in a filter, or with a weight of 0 withdraws it.
pub type WriteInterest = fn(out: &mut Vec<u8>, filter: &[u8], queue: Option<&[u8]>, weight: u32);

pub struct LinkOptions {
    pub role: Role,
    pub rules: Rules,
    pub write_interest: WriteInterest,
    /// Closes the connection with this ID, because it is part of a loop in the named account.
    pub close_for_loop: fn(conn: u64, account: &str),
    /// Whether this server opened the connection. Otherwise the link's role is only what the remote side claims.
    pub is_dialed: bool,
    /// Whether the link belongs to the system account. No other link carries `$SYS` subjects.
    pub is_system_account: bool,
    /// The largest message that the remote side accepts, in bytes. Larger messages are dropped.
    pub max_payload: usize,
}

/// The reason why the remote side's interest was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InterestError {
    #[error("invalid filter or queue group")]
    Invalid,
    #[error("the links of the account form a loop")]
    Loop,
    #[error("too many subscriptions")]
    Limit,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkStats {
    /// Whether the link carries traffic. It does not while it is the standby for another node's link.
    pub is_active: bool,
    /// The number of filters and queue groups that the remote side has announced.
    pub remote_interest: usize,
    /// The number of filters that this server has announced to the remote side.
    pub announced: usize,
    /// The number of outgoing messages that were dropped because they were too large or denied, or the link was full.
    pub dropped: u64,
    /// The number of incoming messages that were refused instead of published.
    pub refused: u64,
}
