//! Arguments of `mainstem queue`, `mainstem exchange`, `mainstem policy` and `mainstem definitions`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::Value;

use crate::args::Client;

/// Whose queues and exchanges.
#[derive(Clone, Debug, Args)]
pub struct Reach {
    #[command(flatten)]
    pub client: Client,
    /// Those of this account, which is a virtual host to AMQP. Users of the system account may name any, others have their own
    #[arg(long, global = true, value_name = "name")]
    pub account: Option<String>,
}

/// `mainstem queue`.
#[derive(Clone, Debug, Args)]
pub struct Queue {
    #[command(flatten)]
    pub reach: Reach,
    #[command(subcommand)]
    pub verb: QueueVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum QueueVerb {
    /// List queues, with what waits in them
    Ls,
    /// Show a queue, what it was told and what it holds
    Info { name: String },
    /// Make a queue. One that is there already has to be the same
    Declare {
        name: String,
        /// Its messages are kept in memory
        #[arg(long)]
        transient: bool,
        /// It goes with its last consumer
        #[arg(long)]
        auto_delete: bool,
        /// Such as x-message-ttl=60000; may be repeated
        #[arg(long = "arg", short, value_name = "name=value", value_parser = argument)]
        arguments: Vec<(String, Value)>,
    },
    /// Delete all messages of a queue
    Purge {
        name: String,
        /// Do not ask
        #[arg(long, short)]
        force: bool,
    },
    /// Delete a queue with its messages and bindings
    Delete {
        name: String,
        /// Only if nobody reads it
        #[arg(long)]
        if_unused: bool,
        /// Only if no message waits in it
        #[arg(long)]
        if_empty: bool,
        /// Do not ask
        #[arg(long, short)]
        force: bool,
    },
    /// Print the first messages. They go back to their places, marked as redelivered
    Get {
        name: String,
        /// So many at most
        #[arg(long, short = 'n', value_name = "count", default_value_t = 1)]
        count: usize,
        /// Acknowledge them: they are gone then
        #[arg(long)]
        ack: bool,
    },
    /// Publish a message to a queue, and wait until it is stored
    Publish {
        name: String,
        /// Standard input without it
        payload: Option<String>,
        /// Such as priority=5; may be repeated
        #[arg(long = "header", short = 'H', value_name = "name=value", value_parser = header)]
        headers: Vec<(String, String)>,
    },
}

/// `mainstem exchange`.
#[derive(Clone, Debug, Args)]
pub struct Exchange {
    #[command(flatten)]
    pub reach: Reach,
    #[command(subcommand)]
    pub verb: ExchangeVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum ExchangeVerb {
    /// List exchanges
    Ls,
    /// Show an exchange and its bindings
    Info { name: String },
    /// Make an exchange. One that is there already has to be the same
    Declare {
        name: String,
        /// direct, topic, fanout, headers or x-consistent-hash
        #[arg(long = "type", value_name = "type", default_value = "direct")]
        kind: String,
        /// It goes with its last binding
        #[arg(long)]
        auto_delete: bool,
        /// Only other exchanges send to it
        #[arg(long)]
        internal: bool,
        /// Such as alternate-exchange=lost; may be repeated
        #[arg(long = "arg", short, value_name = "name=value", value_parser = argument)]
        arguments: Vec<(String, Value)>,
    },
    /// Delete an exchange with its bindings
    Delete {
        name: String,
        /// Only if nothing is bound to it
        #[arg(long)]
        if_unused: bool,
        /// Do not ask
        #[arg(long, short)]
        force: bool,
    },
    /// Have an exchange send messages to a queue, or to another exchange
    Bind(Binding),
    /// End that. Key and arguments have to be those of the binding
    Unbind(Binding),
}

/// From where to where.
#[derive(Clone, Debug, Args)]
pub struct Binding {
    /// The exchange that messages come from
    pub exchange: String,
    /// The queue that they go to
    pub to: String,
    /// It is no queue but an exchange
    #[arg(long)]
    pub to_exchange: bool,
    /// The binding key
    #[arg(long, value_name = "key", default_value = "")]
    pub key: String,
    /// Such as x-match=any; may be repeated
    #[arg(long = "arg", short, value_name = "name=value", value_parser = argument)]
    pub arguments: Vec<(String, Value)>,
}

/// `mainstem policy`.
#[derive(Clone, Debug, Args)]
pub struct Policy {
    #[command(flatten)]
    pub reach: Reach,
    #[command(subcommand)]
    pub verb: PolicyVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum PolicyVerb {
    /// List policies
    Ls,
    /// Tell queues something by their names, those that are there too
    Set {
        name: String,
        /// A regular expression that is looked for in the names of queues
        pattern: String,
        /// Such as message-ttl=60000: arguments of queues without their x-
        #[arg(value_name = "name=value", value_parser = argument, required = true)]
        arguments: Vec<(String, Value)>,
        /// Of several policies that fit, the one with the highest number counts
        #[arg(long, value_name = "number", default_value_t = 0)]
        priority: i64,
        /// queues, or those of one type: classic_queues, quorum_queues, streams
        #[arg(long, value_name = "kind", default_value = "queues")]
        apply_to: String,
    },
    /// Remove a policy: queues are what they were declared as
    Rm { name: String },
}

/// `mainstem definitions`.
#[derive(Clone, Debug, Args)]
pub struct Definitions {
    #[command(flatten)]
    pub reach: Reach,
    #[command(subcommand)]
    pub verb: DefinitionsVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum DefinitionsVerb {
    /// Make the queues, exchanges and bindings of a file that RabbitMQ or this broker has exported
    Import {
        /// Standard input without it
        file: Option<PathBuf>,
        /// Only this virtual host of the file. Without it, each one goes to the account of its name, and / to the user's own
        #[arg(long, value_name = "name")]
        vhost: Option<String>,
    },
    /// Write queues, exchanges and bindings as RabbitMQ does
    Export {
        /// Standard output without it
        file: Option<PathBuf>,
    },
}

fn pair(text: &str) -> Result<(&str, &str), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    pair.ok_or_else(|| format!("{text:?} is not NAME=VALUE"))
}

fn header(text: &str) -> Result<(String, String), String> {
    pair(text).map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// Numbers, true and false are what they look like; all else is text.
fn argument(text: &str) -> Result<(String, Value), String> {
    let (name, value) = pair(text)?;
    let read = match value.parse::<i64>() {
        Ok(number) => Value::from(number),
        Err(_) => match value {
            "true" | "false" => Value::from(value == "true"),
            text => Value::from(text),
        },
    };
    Ok((name.to_owned(), read))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_have_types() {
        let value = |text| argument(text).map(|(_, value)| value);
        assert_eq!(value("x-message-ttl=60000"), Ok(Value::from(60_000)));
        assert_eq!(value("x-single-active-consumer=true"), Ok(Value::from(true)));
        assert_eq!(value("x-dead-letter-exchange="), Ok(Value::from("")));
        assert_eq!(value("a=b=c"), Ok(Value::from("b=c")));
        assert_eq!(value("=a"), Err("\"=a\" is not NAME=VALUE".to_owned()));
        assert!(header("a").is_err());
    }
}
