//! Why nothing was changed, or why it is not known where a message goes.

use crate::matching::{BindingError, KindError};
use mainstem_streams::error::Error;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("exchange {0:?} not found")]
    NoExchange(Box<str>),
    /// It is there, and was declared otherwise.
    #[error("exchange {name:?} already exists with a different value for {what}")]
    Differs { name: Box<str>, what: &'static str },
    /// It was to be deleted only if nothing is bound to it.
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
    /// Queues are numbers to bindings, by their names: once in about 10^19 two have the same one.
    #[error("cannot bind queue {0:?}: its name hash collides with another queue's; use a different name")]
    Clash(Box<str>),
    #[error(transparent)]
    Kind(#[from] KindError),
    #[error(transparent)]
    Binding(#[from] BindingError),
    /// This node was cut off, and may not know the newest bindings: wait for [`refreshed`](crate::Topology::refreshed).
    #[error("this node's bindings may be stale")]
    Stale,
    /// [`Error::OutcomeUnknown`]: nobody knows whether it took effect. To ask for the same again is safe.
    #[error(transparent)]
    Failed(#[from] Error),
}
