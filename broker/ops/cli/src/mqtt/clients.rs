//! `mainstem mqtt clients` and `mainstem mqtt kick`.

use std::collections::HashSet;
use std::io::Write as _;

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde_json::json;

use super::args::{ClientVerb, ListClients, State};
use super::{node_name, sort_key};
use crate::response::WithJson;
use crate::{Server, confirm, escape, output, print};

/// The column title and the detail view's label for each value of [`Client::cells`].
const COLUMNS: [(&str, &str); 11] = [
    ("CLIENT", "Client"),
    ("STATE", "State"),
    ("NODE", "Node"),
    ("ADDRESS", "Address"),
    ("MQTT", "MQTT version"),
    ("ACCOUNT", "Account"),
    ("USER", "User"),
    ("SINCE", "Since"),
    ("FILTERS", "Filters"),
    ("UNACKED", "Unacknowledged"),
    ("WAITING", "Waiting"),
];

/// A connected client or an offline session.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Client {
    client_id: String,
    state: String,
    node: Option<String>,
    address: Option<String>,
    protocol: Option<String>,
    account: String,
    user: Option<String>,
    since: String,
    subscriptions: u64,
    subscriptions_list: Vec<Subscription>,
    inflight: u64,
    queued: u64,
    /// The number of stored messages waiting for the MQTT client, or `None` if the node could not count them.
    waiting: Option<u64>,
}

#[derive(Deserialize)]
struct Subscription {
    filter: String,
    qos: u8,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Kicked {
    kicked: u64,
    forgotten: u64,
}

impl Client {
    fn is_connected(&self) -> bool {
        self.state == "connected"
    }

    fn key(&self) -> [String; 2] {
        sort_key(&self.account, &self.client_id)
    }

    fn cells(&self) -> [String; 11] {
        [
            self.client_id.clone(),
            self.state.clone(),
            node_name(self.node.as_deref()),
            print::or_dash(self.address.as_ref()),
            print::or_dash(self.protocol.as_ref()),
            self.account.clone(),
            print::or_dash(self.user.as_ref()),
            self.since.clone(),
            self.subscriptions.to_string(),
            self.inflight.to_string(),
            self.waiting
                .map_or_else(|| "?".to_owned(), |waiting| (self.queued + waiting).to_string()),
        ]
    }
}

impl Server {
    pub(super) async fn mqtt_clients(&self, account: Option<&str>, verb: ClientVerb) -> Result<()> {
        match verb {
            ClientVerb::Ls(list) => {
                let found = self.find_clients(account, &list).await?;
                if self.as_json {
                    return print::json(&found);
                }
                let rows = found.iter().map(|client| client.cells().into()).collect();
                print::table(&mut output::stdout(), &COLUMNS.map(|(title, _)| title), rows)?;
                if list.subscriptions {
                    print_subscriptions(&found)?;
                }
                Ok(())
            }
            ClientVerb::Info { client_id } => {
                let list = ListClients {
                    client_id: Some(client_id.clone()),
                    state: None,
                    subscriptions: true,
                };
                let found = self.find_clients(account, &list).await?;
                ensure!(!found.is_empty(), "client {} not found", escape::text(&client_id));
                found.iter().try_for_each(|client| self.show_client(client))
            }
            ClientVerb::Rm { client_id, force } => {
                confirm(
                    force,
                    &format!("Disconnect client {client_id} and delete its session"),
                )?;
                self.kick(account, &client_id, true).await
            }
        }
    }

    async fn find_clients(&self, account: Option<&str>, list: &ListClients) -> Result<Vec<WithJson<Client>>> {
        let request =
            json!({ "account": account, "client_id": list.client_id, "subscriptions": list.subscriptions });
        let mut found: Vec<WithJson<Client>> = self.list_from_all_nodes("CLIENT.LIST", request).await?;
        let connected = found.iter().filter(|client| client.is_connected());
        let connected: HashSet<_> = connected.map(|client| client.key()).collect();
        found.retain(|client| {
            // A client that is connecting to another node may also be listed as an offline session. Omit that duplicate.
            let is_duplicate = !client.is_connected() && connected.contains(&client.key());
            let is_wanted = list
                .state
                .is_none_or(|state| client.is_connected() == (state == State::Connected));
            is_wanted && !is_duplicate
        });
        found.sort_by_cached_key(|client| client.key());
        Ok(found)
    }

    fn show_client(&self, client: &WithJson<Client>) -> Result<()> {
        if self.as_json {
            return print::json(client);
        }
        let labels = COLUMNS.map(|(_, label)| label);
        print::pairs(&Vec::from_iter(labels.into_iter().zip(client.cells())))?;
        print_subscriptions(std::slice::from_ref(client))
    }

    pub(super) async fn kick(&self, account: Option<&str>, client_id: &str, forget: bool) -> Result<()> {
        let request = json!({ "account": account, "client_id": client_id, "forget": forget });
        let responses = self.ask_all_nodes::<Kicked>("CLIENT.KICK", &request).await?;
        let kicked: u64 = responses.iter().map(|response| response.data.kicked).sum();
        let forgotten: u64 = responses.iter().map(|response| response.data.forgotten).sum();
        ensure!(
            kicked + forgotten > 0,
            "client {} not found",
            escape::text(client_id)
        );
        let outcome = match (kicked, forget) {
            (0, _) => "was offline; its session was deleted",
            (_, true) => "was disconnected and its session deleted",
            (_, false) => "was disconnected",
        };
        self.report_success(
            &json!({ "kicked": kicked, "forgotten": forgotten }),
            &format!("{client_id} {outcome}"),
        )
    }
}

fn print_subscriptions(clients: &[WithJson<Client>]) -> Result<()> {
    let rows = clients.iter().flat_map(|client| {
        let list = client.subscriptions_list.iter();
        list.map(|one| vec![client.client_id.clone(), one.qos.to_string(), one.filter.clone()])
    });
    let mut out = output::stdout();
    writeln!(out)?;
    print::table(&mut out, &["CLIENT", "QOS", "FILTER"], rows.collect())
}
