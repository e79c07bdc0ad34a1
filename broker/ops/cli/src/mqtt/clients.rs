//! `mainstem mqtt clients` and `mainstem mqtt kick`.

use std::collections::HashSet;
use std::io::Write as _;

use anyhow::{Result, ensure};
use mainstem_admin_api::verbs::mqtt::{self as verbs, ClientInfo, Kick, Kicked, Params};

use super::args::{ClientVerb, ListClients, State};
use super::{Reported, node_name, params, sort_key};
use crate::response::name_of;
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
type Client = Reported<ClientInfo>;

impl Client {
    fn is_connected(&self) -> bool {
        self.item.state == verbs::State::Connected
    }

    fn key(&self) -> [String; 2] {
        sort_key(&self.item.account, &self.item.client_id)
    }

    fn cells(&self) -> [String; 11] {
        [
            self.item.client_id.clone(),
            name_of(&self.item.state),
            node_name(self.node.as_deref()),
            print::or_dash(self.item.address.as_ref()),
            print::or_dash(self.item.protocol.as_ref()),
            self.item.account.clone(),
            print::or_dash(self.item.user.as_ref()),
            self.item.since.clone(),
            self.item.subscriptions.to_string(),
            self.item.inflight.to_string(),
            self.item.waiting.map_or_else(
                || "?".to_owned(),
                |waiting| (self.item.queued as u64 + waiting).to_string(),
            ),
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

    async fn find_clients(&self, account: Option<&str>, list: &ListClients) -> Result<Vec<Client>> {
        let request = Params {
            client_id: list.client_id.clone(),
            subscriptions: list.subscriptions,
            ..params(account)
        };
        let mut found = self
            .list_from_all_nodes(verbs::ListClients, request, |page| (page.clients, page.next))
            .await?;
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
        found.sort_by_cached_key(Client::key);
        Ok(found)
    }

    fn show_client(&self, client: &Client) -> Result<()> {
        if self.as_json {
            return print::json(client);
        }
        let labels = COLUMNS.map(|(_, label)| label);
        print::pairs(&Vec::from_iter(labels.into_iter().zip(client.cells())))?;
        print_subscriptions(std::slice::from_ref(client))
    }

    pub(super) async fn kick(&self, account: Option<&str>, client_id: &str, forget: bool) -> Result<()> {
        let request = Params {
            client_id: Some(client_id.to_owned()),
            forget,
            ..params(account)
        };
        let responses = self.ask_all_nodes(&Kick(request)).await?;
        let kicked: usize = responses.iter().map(|response| response.data.data.kicked).sum();
        let forgotten: u64 = responses
            .iter()
            .map(|response| response.data.data.forgotten)
            .sum();
        ensure!(
            kicked > 0 || forgotten > 0,
            "client {} not found",
            escape::text(client_id)
        );
        let outcome = match (kicked, forget) {
            (0, _) => "was offline; its session was deleted",
            (_, true) => "was disconnected and its session deleted",
            (_, false) => "was disconnected",
        };
        self.report_success(&Kicked { kicked, forgotten }, &format!("{client_id} {outcome}"))
    }
}

fn print_subscriptions(clients: &[Client]) -> Result<()> {
    let rows = clients.iter().flat_map(|client| {
        let list = client.item.subscriptions_list.iter().flatten();
        list.map(|one| {
            vec![
                client.item.client_id.clone(),
                one.qos.to_string(),
                one.filter.clone(),
            ]
        })
    });
    let mut out = output::stdout();
    writeln!(out)?;
    print::table(&mut out, &["CLIENT", "QOS", "FILTER"], rows.collect())
}
