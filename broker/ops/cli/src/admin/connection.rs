//! The `mainstem connection` command, which administers client connections.

use anyhow::Result;
use clap::{Args, Subcommand};
use mainstem_admin_api::verbs::admin::{Disconnect, GetConnection, ListConnections};
use mainstem_admin_api::{Connection as ConnectionInfo, ConnectionFilter, Page};
use serde_json::json;

use super::{Api, ListArgs, Row, joined, or_dash, section, warn};
use crate::amqp::args::AccountArgs;
use crate::response::{name_of, named};
use crate::{Server, confirm, print};

#[derive(Debug, Args)]
pub struct Connection {
    #[command(flatten)]
    pub target: AccountArgs,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the connections of all protocols and nodes. --search looks at the name, user, address and library
    Ls {
        /// Only this protocol
        #[arg(long, value_name = "name", value_parser = ["nats", "mqtt", "amqp", "stomp", "kafka", "http"])]
        protocol: Option<String>,
        /// Only connections to this node
        #[arg(long, value_name = "name")]
        node: Option<String>,
        /// Only the consumers of this queue
        #[arg(long, value_name = "name")]
        queue: Option<String>,
        /// Sort by since, name, messages_in, messages_out, pending_bytes or subscriptions; -KEY for descending order
        #[arg(long, value_name = "key", default_value = "since", allow_hyphen_values = true)]
        sort: String,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Show a connection and what it subscribes to
    Info {
        /// The ID from `connection ls`
        id: String,
    },
    /// Disconnect a client. Most clients reconnect
    Rm {
        /// The ID from `connection ls`
        id: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
}

impl Row for ConnectionInfo {
    const TITLES: &[&str] = &[
        "ID", "PROTOCOL", "NODE", "ACCOUNT", "USER", "ADDRESS", "SUBS", "IN", "OUT", "PENDING", "NAME",
    ];

    fn key(&self) -> &str {
        &self.id
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.id.clone(),
            name_of(&self.protocol),
            self.node.clone(),
            self.account.clone(),
            or_dash(self.user.as_ref()),
            self.address.clone(),
            self.subscriptions.to_string(),
            self.messages_in.to_string(),
            self.messages_out.to_string(),
            print::bytes(&json!(self.pending_bytes)),
            or_dash(Some(&self.name)),
        ]
    }
}

impl Server {
    pub(crate) async fn connection(&self, command: Connection) -> Result<()> {
        let api = Api {
            server: self,
            account: command.target.account,
        };
        match command.verb {
            Verb::Ls {
                protocol,
                node,
                queue,
                sort,
                list,
            } => {
                let filter = ConnectionFilter {
                    protocol: protocol.as_deref().map(named).transpose()?,
                    node,
                    queue,
                    subscriptions: false,
                };
                let fetch = async |list| {
                    let page = api
                        .request(&ListConnections {
                            list,
                            filter: filter.clone(),
                        })
                        .await?;
                    page.warnings.iter().for_each(|warning| warn(warning));
                    Ok(Page {
                        items: page.items,
                        total: page.total,
                        missing: page.missing,
                    })
                };
                api.list(&list, &sort, fetch).await
            }
            Verb::Info { id } => api.show(&GetConnection { id }, print_connection).await.map(drop),
            Verb::Rm { id, force } => {
                confirm(force, &format!("Disconnect {id}"))?;
                let success = format!("disconnected {id}");
                api.change(&Disconnect { id }, &success).await
            }
        }
    }
}

fn print_connection(info: &ConnectionInfo) -> Result<()> {
    let flags = [
        ("tls", info.tls),
        ("websocket", info.websocket),
        ("embedded", info.embedded),
        ("throttled", info.throttled),
    ];
    let flags = flags
        .into_iter()
        .filter_map(|(name, is_set)| is_set.then_some(name));
    let traffic = |messages, bytes: u64| {
        format!(
            "{}, {}",
            print::count(messages, "message", "messages"),
            print::bytes(&json!(bytes))
        )
    };
    print::pairs(&[
        ("ID", info.id.clone()),
        ("Protocol", name_of(&info.protocol)),
        ("Name", or_dash(Some(&info.name))),
        ("Client", or_dash(Some(&info.client))),
        ("Address", info.address.clone()),
        ("Node", info.node.clone()),
        ("Account", info.account.clone()),
        ("User", or_dash(info.user.as_ref())),
        ("Since", info.since.clone()),
        ("Token expires", or_dash(info.expires.as_ref())),
        ("Flags", joined(flags)),
        ("In", traffic(info.messages_in, info.bytes_in)),
        ("Out", traffic(info.messages_out, info.bytes_out)),
        ("Pending", print::bytes(&json!(info.pending_bytes))),
        ("Unacknowledged", info.unacknowledged.to_string()),
        ("Subscriptions", info.subscriptions.to_string()),
    ])?;
    let subscriptions = info.subscription_list.iter().map(|subscription| {
        vec![
            or_dash(Some(&subscription.target)),
            or_dash(Some(&subscription.id)),
            or_dash(subscription.group.as_ref()),
            joined(&subscription.partitions),
        ]
    });
    section(&["SUBSCRIPTION", "ID", "GROUP", "PARTITIONS"], subscriptions)?;
    let listed = info.subscription_list.len();
    if listed < info.subscriptions {
        warn(&format!(
            "only {listed} of {} subscriptions are listed",
            info.subscriptions
        ));
    }
    Ok(())
}
