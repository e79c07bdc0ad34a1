//! Errors of topology changes and routing.

use crate::matching::{BindingError, KindError};
use mainstem_streams::error::Error;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("exchange {0:?} not found")]
    NoExchange(Box<str>),
    /// The exchange exists with different settings.
    #[error("exchange {name:?} already exists with a different value for {what}")]
    Inequivalent { name: Box<str>, what: &'static str },
    /// Deletion with `if_unused` found bindings.
    #[error("exchange {0:?} is in use")]
    InUse(Box<str>),
    #[error("exchange {0:?} cannot be modified: the empty name and the prefix amq. are reserved")]
    Reserved(Box<str>),
    #[error("{what} exceeds the limit of {max_bytes} bytes")]
    TooLong { what: &'static str, max_bytes: usize },
    #[error("virtual host limit of {max} {what} reached")]
    TooMany { what: &'static str, max: usize },
    #[error("argument name is not valid UTF-8")]
    Arguments,
    /// Bindings identify a queue by a 64-bit hash of its name, so about one pair in 10^19 collides.
    #[error("cannot bind queue {0:?}: its name hash collides with another queue's; use a different name")]
    HashCollision(Box<str>),
    #[error(transparent)]
    Kind(#[from] KindError),
    #[error(transparent)]
    Binding(#[from] BindingError),
    /// This node's lease has expired, so it may lack recent bindings. Retry after
    /// [`wait_until_current`](crate::Topology::wait_until_current).
    #[error("this node's bindings may be stale")]
    Stale,
    /// After [`Error::OutcomeUnknown`], the change may or may not have taken effect. Retrying is safe.
    #[error(transparent)]
    Failed(#[from] Error),
}
