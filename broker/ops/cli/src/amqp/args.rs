//! Arguments of `mainstem queue`, `mainstem exchange`, `mainstem policy` and `mainstem definitions`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use mainstem_declarations::units::queue_argument_number;
use serde_json::Value;

use crate::args::Client;

/// Whose queues and exchanges.
#[derive(Clone, Debug, Args)]
pub struct AccountArgs {
    #[command(flatten)]
    pub client: Client,
    /// Account (AMQP virtual host). System account users may select any account, other users only their own
    #[arg(long, global = true, value_name = "name")]
    pub account: Option<String>,
}

/// `mainstem queue`.
#[derive(Clone, Debug, Args)]
pub struct Queue {
    #[command(flatten)]
    pub target: AccountArgs,
    #[command(subcommand)]
    pub verb: QueueVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum QueueVerb {
    /// List queues and their message counts
    Ls,
    /// Show a queue's settings and state
    Info { name: String },
    /// Create a queue. An existing queue must have the same settings; a policy changes them
    #[command(visible_alias = "declare")]
    Create {
        name: String,
        /// Keep messages in memory only
        #[arg(long)]
        transient: bool,
        /// Delete the queue when its last consumer unsubscribes
        #[arg(long)]
        auto_delete: bool,
        /// Queue argument, such as x-message-ttl=60000; may be repeated
        #[arg(long = "arg", short, value_name = "name=value", value_parser = queue_argument)]
        arguments: Vec<(String, Value)>,
    },
    /// Delete all messages of a queue
    Purge {
        name: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Delete a queue with its messages and bindings
    #[command(visible_alias = "delete")]
    Rm {
        name: String,
        /// Only if the queue has no consumers
        #[arg(long)]
        if_unused: bool,
        /// Only if the queue is empty
        #[arg(long)]
        if_empty: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Print the first ready messages. Without --ack they stay untouched
    Get {
        name: String,
        /// Maximum number of messages
        #[arg(long, short = 'n', value_name = "count", default_value_t = 1)]
        count: usize,
        /// Acknowledge the messages, removing them from the queue
        #[arg(long)]
        ack: bool,
    },
    /// Publish a message to a queue, and wait until it is stored
    Publish {
        name: String,
        /// Read from standard input if omitted
        payload: Option<String>,
        /// Send each line of standard input as a message
        #[arg(long, conflicts_with = "payload")]
        lines: bool,
        /// Message header, such as priority=5; may be repeated
        #[arg(long = "header", short = 'H', value_name = "name=value", value_parser = header)]
        headers: Vec<(String, String)>,
    },
}

/// `mainstem exchange`.
#[derive(Clone, Debug, Args)]
pub struct Exchange {
    #[command(flatten)]
    pub target: AccountArgs,
    #[command(subcommand)]
    pub verb: ExchangeVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum ExchangeVerb {
    /// List exchanges
    Ls,
    /// Show an exchange and its bindings
    Info { name: String },
    /// Create an exchange. An existing exchange must have the same settings
    #[command(visible_alias = "declare")]
    Create {
        name: String,
        /// direct, topic, fanout, headers or x-consistent-hash
        #[arg(long = "type", value_name = "type", default_value = "direct")]
        kind: String,
        /// Delete the exchange when its last binding is removed
        #[arg(long)]
        auto_delete: bool,
        /// Accept messages only from other exchanges
        #[arg(long)]
        internal: bool,
        /// Exchange argument, such as alternate-exchange=lost; may be repeated
        #[arg(long = "arg", short, value_name = "name=value", value_parser = argument)]
        arguments: Vec<(String, Value)>,
    },
    /// Delete an exchange with its bindings
    #[command(visible_alias = "delete")]
    Rm {
        name: String,
        /// Only if nothing is bound to it
        #[arg(long)]
        if_unused: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Bind a queue or another exchange to an exchange
    Bind(Binding),
    /// Remove a binding. The key and arguments must match
    Unbind(Binding),
}

/// From where to where.
#[derive(Clone, Debug, Args)]
pub struct Binding {
    /// Source exchange
    pub exchange: String,
    /// Destination queue
    pub to: String,
    /// The destination is an exchange, not a queue
    #[arg(long)]
    pub to_exchange: bool,
    /// The binding key
    #[arg(long, value_name = "key", default_value = "")]
    pub key: String,
    /// Binding argument, such as x-match=any; may be repeated
    #[arg(long = "arg", short, value_name = "name=value", value_parser = argument)]
    pub arguments: Vec<(String, Value)>,
}

/// `mainstem policy`.
#[derive(Clone, Debug, Args)]
pub struct Policy {
    #[command(flatten)]
    pub target: AccountArgs,
    #[command(subcommand)]
    pub verb: PolicyVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum PolicyVerb {
    /// List policies
    Ls,
    /// Show a policy
    Info { name: String },
    /// Create a policy. It applies to existing and new queues with matching names
    Create(NewPolicy),
    /// Change the given parts of a policy, and keep the others
    Update(PolicyChanges),
    /// Create a policy, or replace it entirely
    Set(NewPolicy),
    /// Remove a policy. Queues revert to their declared arguments
    Rm {
        name: String,
        /// Do not ask for confirmation if the change can delete messages
        #[arg(long, short)]
        force: bool,
    },
}

#[derive(Clone, Debug, Args)]
pub struct NewPolicy {
    pub name: String,
    /// Regular expression matched against queue names (unanchored)
    pub pattern: String,
    /// Queue arguments without the x- prefix, such as message-ttl=60000
    #[arg(value_name = "name=value", value_parser = queue_argument, required = true)]
    pub arguments: Vec<(String, Value)>,
    /// If several policies match, the highest priority wins
    #[arg(long, value_name = "number", default_value_t = 0)]
    pub priority: i64,
    /// queues, or a single queue type: classic_queues, quorum_queues, streams
    #[arg(long, value_name = "kind", default_value = "queues")]
    pub apply_to: String,
    /// Do not ask for confirmation if the change can delete messages
    #[arg(long, short)]
    pub force: bool,
}

#[derive(Clone, Debug, Args)]
pub struct PolicyChanges {
    pub name: String,
    /// Queue arguments to set, without the x- prefix, such as message-ttl=60000
    #[arg(value_name = "name=value", value_parser = queue_argument)]
    pub arguments: Vec<(String, Value)>,
    /// A queue argument to remove; may be repeated
    #[arg(long, value_name = "name")]
    pub unset: Vec<String>,
    /// Regular expression matched against queue names (unanchored)
    #[arg(long, value_name = "pattern")]
    pub pattern: Option<String>,
    /// If several policies match, the highest priority wins
    #[arg(long, value_name = "number", allow_negative_numbers = true)]
    pub priority: Option<i64>,
    /// queues, or a single queue type: classic_queues, quorum_queues, streams
    #[arg(long, value_name = "kind")]
    pub apply_to: Option<String>,
    /// Do not ask for confirmation if the change can delete messages
    #[arg(long, short)]
    pub force: bool,
}

/// `mainstem definitions`.
#[derive(Clone, Debug, Args)]
pub struct Definitions {
    #[command(flatten)]
    pub target: AccountArgs,
    #[command(subcommand)]
    pub verb: DefinitionsVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum DefinitionsVerb {
    /// Import queues, exchanges, bindings and policies exported by RabbitMQ or Mainstem, and print its users as configuration
    Import {
        /// Read from standard input if omitted
        file: Option<PathBuf>,
        /// Import only this virtual host. By default each maps to the account of the same name, and / to the user's account
        #[arg(long, value_name = "name")]
        vhost: Option<String>,
    },
    /// Export queues, exchanges, bindings and policies in RabbitMQ's format
    Export {
        /// Write to standard output if omitted
        file: Option<PathBuf>,
    },
}

fn parse_pair(text: &str) -> Result<(&str, &str), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    pair.ok_or_else(|| format!("{text:?} is not NAME=VALUE"))
}

fn header(text: &str) -> Result<(String, String), String> {
    crate::message::split_header(text, '=')
}

/// Parses a header whose value has a type, as in [`argument`].
pub(crate) fn typed_header(text: &str) -> Result<(String, Value), String> {
    header(text).and_then(|(name, value)| argument(&format!("{name}={value}")))
}

/// Parses `NAME=VALUE`. Integers, `true` and `false` keep their JSON types; any other value is a string.
pub(crate) fn argument(text: &str) -> Result<(String, Value), String> {
    let (name, value) = parse_pair(text)?;
    let parsed = match value.parse::<i64>() {
        Ok(number) => Value::from(number),
        Err(_) => match value {
            "true" | "false" => Value::from(value == "true"),
            text => Value::from(text),
        },
    };
    Ok((name.to_owned(), parsed))
}

/// Like [`argument`], and those in milliseconds or bytes also take a unit.
fn queue_argument(text: &str) -> Result<(String, Value), String> {
    let (name, value) = parse_pair(text)?;
    match queue_argument_number(name, value) {
        Some(number) => Ok((name.to_owned(), number.into())),
        None => argument(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_have_types() {
        let value = |text| queue_argument(text).map(|(_, value)| value);
        assert_eq!(value("message-ttl=1m"), Ok(Value::from(60_000)));
        assert_eq!(value("x-max-age=1h"), Ok(Value::from("1h")));
        assert_eq!(value("x-message-ttl=60000"), Ok(Value::from(60_000)));
        assert_eq!(value("x-single-active-consumer=true"), Ok(Value::from(true)));
        assert_eq!(value("x-dead-letter-exchange="), Ok(Value::from("")));
        assert_eq!(value("a=b=c"), Ok(Value::from("b=c")));
        assert_eq!(value("=a"), Err("\"=a\" is not NAME=VALUE".to_owned()));
        assert!(header("a").is_err());
    }
}
