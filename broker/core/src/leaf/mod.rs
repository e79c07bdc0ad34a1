//! Leaf links: connections that join an account to an account of another server.
//!
//! A link has no subscriptions. Its remote side's [interest] is kept in the node-wide trie of every node, so the publisher's node
//! decides which links get a message, and for which queue groups ([route]). The link's worker then writes one frame. In the other
//! direction, a [feed] tells the remote side what the account is interested in. The protocol belongs to the frontend.

mod account;
mod deliver;
mod election;
mod feed;
mod interest;
mod link;
mod permitted;
mod publisher;
mod remote;
mod route;
mod rules;
#[cfg(test)]
mod tests;

pub(crate) use self::deliver::{Ingress, LocalLinks, Sender, split_delivery};
pub(crate) use self::election::Standing;
pub(crate) use self::feed::Feeds;
pub(crate) use self::interest::{LinkList, is_for_links};
pub use self::link::LeafLink;
pub use self::publisher::LinkPublisher;
pub(crate) use self::route::{LinkRoute, workers_of};
pub(crate) use self::rules::{RULE_TOKENS, crosses};
use crate::config::SubjectPermission;

/// This server's part in a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// `origin` names the leaf's cluster. Nothing that arrives by one of its links leaves by another.
    Hub { origin: String },
    /// `remote` names the hub's cluster and account. Of the account's links with the same name, on all nodes, one is active.
    Spoke { remote: String },
}

/// What may cross a link, besides the permissions of its connection.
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
    /// This server has chosen the remote side. Otherwise the role is only what that side claims.
    pub is_dialed: bool,
    /// Only a link of the system account carries `$SYS` subjects.
    pub is_system_account: bool,
    /// The remote side's limit. Larger messages are dropped.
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
    /// False while the link stands by for another node's.
    pub is_active: bool,
    /// The filters and queue groups that the remote side has announced.
    pub remote_interest: usize,
    /// The filters that were announced to it.
    pub announced: usize,
    /// Outgoing messages that did not fit.
    pub dropped: u64,
    /// Incoming messages that were not published.
    pub refused: u64,
}
