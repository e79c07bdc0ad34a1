//! Tokens that identify subscriptions, transactions and deliveries.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

/// Identifies a subscription, transaction or delivery, and the node that holds it. Not a credential: the
/// [registry](super::registry) also checks the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Token {
    pub(crate) node: u64,
    /// Random, so that old tokens match nothing after a restart.
    pub(crate) id: u64,
    /// The delivery's number within its subscription, starting at 1.
    pub(crate) number: u64,
}

impl Token {
    pub(crate) fn parse(what: &str, text: &str) -> Result<Self> {
        let parts: Option<Vec<_>> = text
            .splitn(3, '-')
            .map(|part| u64::from_str_radix(part, 16).ok())
            .collect();
        match parts.as_deref() {
            Some(&[node, id, number]) => Ok(Self { node, id, number }),
            _ => Err(Error::invalid(format!("invalid {what} {text:?}"))),
        }
    }

    pub(crate) fn with_number(self, number: u64) -> Self {
        Self { number, ..self }
    }
}

impl fmt::Display for Token {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:x}-{:016x}-{:x}", self.node, self.id, self.number)
    }
}
