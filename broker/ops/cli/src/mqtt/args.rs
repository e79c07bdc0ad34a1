//! Arguments of `mainstem mqtt`.

use clap::{Args, Subcommand, ValueEnum};

use crate::args::Client;

/// `mainstem mqtt`.
#[derive(Clone, Debug, Args)]
pub struct Mqtt {
    #[command(flatten)]
    pub client: Client,
    /// Only this account. Users of the system account see all, others their own
    #[arg(long, global = true, value_name = "name")]
    pub account: Option<String>,
    #[command(subcommand)]
    pub verb: MqttVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub enum MqttVerb {
    /// List, show or delete clients and their sessions. Without a command, lists them
    Clients {
        #[command(flatten)]
        list: ListClients,
        #[command(subcommand)]
        verb: Option<ClientVerb>,
    },
    /// Disconnect a client. It may reconnect
    Kick {
        #[arg(value_name = "id")]
        client_id: String,
        /// Also delete its session, including subscriptions and queued messages
        #[arg(long)]
        forget: bool,
    },
    /// List, show or delete retained messages. Without a command, lists them
    #[command(disable_help_subcommand = true)]
    Retained {
        /// A topic, or a filter such as house/# [default: #]
        filter: Option<String>,
        /// Show payloads
        #[arg(long, conflicts_with = "delete")]
        payload: bool,
        /// Delete the matching messages
        #[arg(long)]
        delete: bool,
        /// Do not ask for confirmation
        #[arg(long, short, requires = "delete")]
        force: bool,
        #[command(subcommand)]
        verb: Option<RetainedVerb>,
    },
    /// Trace a client's packets on any node, across reconnects, until Ctrl-C
    Trace {
        #[arg(value_name = "id")]
        client_id: String,
        /// Show payloads
        #[arg(long)]
        payload: bool,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum ClientVerb {
    /// List connected clients and offline sessions on all nodes
    Ls(ListClients),
    /// Show a client and its subscriptions
    Info {
        #[arg(value_name = "id")]
        client_id: String,
    },
    /// Disconnect a client and delete its session, including subscriptions and queued messages
    Rm {
        #[arg(value_name = "id")]
        client_id: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct ListClients {
    /// Only the client with this id
    #[arg(long, value_name = "id")]
    pub client_id: Option<String>,
    #[arg(long, value_enum, value_name = "state")]
    pub state: Option<State>,
    /// List their subscriptions too
    #[arg(long)]
    pub subscriptions: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum RetainedVerb {
    /// List retained messages
    Ls {
        /// A topic, or a filter such as house/#
        #[arg(default_value = "#")]
        filter: String,
        /// Show payloads
        #[arg(long)]
        payload: bool,
    },
    /// Show a topic's retained message
    Info { topic: String },
    /// Delete retained messages
    Rm {
        /// A topic, or a filter such as house/#
        filter: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum State {
    /// Connected to any node
    Connected,
    /// Offline, with a persistent session
    Away,
}

/// `mainstem trace`: the same as `mainstem mqtt trace`, by the protocol.
#[derive(Clone, Debug, Args)]
pub struct Trace {
    #[command(flatten)]
    client: Client,
    /// Only this account. Users of the system account see all, others their own
    #[arg(long, global = true, value_name = "name")]
    account: Option<String>,
    #[command(subcommand)]
    protocol: TracedProtocol,
}

#[derive(Clone, Debug, Subcommand)]
enum TracedProtocol {
    /// Trace an MQTT client's packets on any node, across reconnects, until Ctrl-C
    Mqtt {
        /// Client ID
        #[arg(long, value_name = "id")]
        client_id: String,
        /// Show payloads
        #[arg(long)]
        payload: bool,
    },
}

impl From<Trace> for Mqtt {
    fn from(trace: Trace) -> Self {
        let TracedProtocol::Mqtt { client_id, payload } = trace.protocol;
        Self {
            client: trace.client,
            account: trace.account,
            verb: MqttVerb::Trace { client_id, payload },
        }
    }
}
