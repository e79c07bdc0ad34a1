//! `mainstem queue`, `mainstem exchange`, `mainstem policy` and `mainstem definitions`: queues, exchanges and bindings of an account.

pub mod args;
mod definitions;
mod exchange;
mod peek;
mod policy;
mod queue;

use anyhow::Result;
use mainstem_admin_api::verbs::Verb;
use mainstem_admin_api::verbs::amqp::Arguments;

use super::{Server, escape};

impl Server {
    /// Sends a change, and reports `success`.
    async fn amqp_change(&self, account: Option<&str>, verb: &impl Verb, success: &str) -> Result<()> {
        self.report_success(&self.call(account, verb).await?, success)
    }
}

/// Formats arguments as `name=value` pairs for a table cell.
fn arguments_cell(arguments: &Arguments) -> String {
    let pairs = arguments
        .iter()
        .map(|(name, value)| format!("{}={}", escape::text(name), escape::cell(value)));
    pairs.collect::<Vec<_>>().join(", ")
}

/// Lists the flags that are set, separated by commas.
fn flags_cell(flags: &[(&str, bool)]) -> String {
    let set = flags.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| *name);
    set.collect::<Vec<_>>().join(", ")
}
