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
    /// List clients of all nodes, and sessions whose clients are away
    Clients {
        /// Only the client with this id
        #[arg(long, value_name = "id")]
        client_id: Option<String>,
        #[arg(long, value_enum, value_name = "state")]
        state: Option<State>,
        /// List their subscriptions too
        #[arg(long)]
        subscriptions: bool,
    },
    /// Cut a client. It may come back
    Kick {
        #[arg(value_name = "id")]
        client_id: String,
        /// Its session goes as well, with its subscriptions and the messages that wait for it
        #[arg(long)]
        forget: bool,
    },
    /// List retained messages, show what they say, or delete them
    Retained {
        /// A topic, or a filter such as house/#
        #[arg(default_value = "#")]
        filter: String,
        /// Show what they say
        #[arg(long, conflicts_with = "delete")]
        payload: bool,
        /// Delete them
        #[arg(long)]
        delete: bool,
        /// Do not ask
        #[arg(long, short, requires = "delete")]
        force: bool,
    },
    /// Print each packet of a client, wherever it is connected or connects to, until Ctrl-C
    Trace {
        #[arg(value_name = "id")]
        client_id: String,
        /// Show what messages say
        #[arg(long)]
        payload: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum State {
    /// Connected to some node
    Connected,
    /// Its session waits for it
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
    protocol: Traced,
}

#[derive(Clone, Debug, Subcommand)]
enum Traced {
    /// Print each packet of an MQTT client, wherever it is connected or connects to, until Ctrl-C
    Mqtt {
        /// The client with this id
        #[arg(long, value_name = "id")]
        client_id: String,
        /// Show what messages say
        #[arg(long)]
        payload: bool,
    },
}

impl From<Trace> for Mqtt {
    fn from(trace: Trace) -> Self {
        let Traced::Mqtt { client_id, payload } = trace.protocol;
        Self {
            client: trace.client,
            account: trace.account,
            verb: MqttVerb::Trace { client_id, payload },
        }
    }
}
