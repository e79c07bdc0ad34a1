//! `mainstem mqtt`: merges the MQTT client state that all nodes report.

pub mod args;
mod trace;

use std::collections::HashSet;
use std::io::Write as _;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use self::args::{Mqtt, MqttVerb, State};
use super::admin_request::print_json;
use super::{Server, confirm, escape, print};

/// Subject prefix of the MQTT frontend's admin requests.
const PREFIX: &str = "$JS.API.MQTT.";

impl Server {
    pub(super) async fn mqtt(&self, command: Mqtt) -> Result<()> {
        let account = command.account;
        match command.verb {
            MqttVerb::Clients {
                client_id,
                state,
                subscriptions,
            } => {
                let request =
                    json!({ "account": account, "client_id": client_id, "subscriptions": subscriptions });
                self.list_clients(request, state, subscriptions).await
            }
            MqttVerb::Kick { client_id, forget } => {
                let request = json!({ "account": account, "client_id": client_id, "forget": forget });
                self.kick(&client_id, request).await
            }
            MqttVerb::Retained {
                filter,
                payload,
                delete,
                force,
            } => {
                let request = json!({ "account": account, "filter": filter, "payload": payload });
                if delete {
                    let shown = escape::text(&filter);
                    confirm(force, &format!("Delete the retained messages of {shown}"))?;
                    self.delete_retained(request).await
                } else {
                    self.list_retained(request).await
                }
            }
            MqttVerb::Trace { client_id, payload } => {
                let request = json!({ "account": account, "client_id": client_id, "payload": payload });
                self.trace(&client_id, &request).await
            }
        }
    }

    async fn list_clients(&self, request: Value, state: Option<State>, subscriptions: bool) -> Result<()> {
        let found = self
            .list_from_all_nodes("CLIENT.LIST", request, "clients")
            .await?;
        let key = |client: &Value| (client["account"].to_string(), client["client_id"].to_string());
        let is_connected = |client: &Value| client["state"] == "connected";
        let connected: HashSet<_> = found
            .iter()
            .filter(|client| is_connected(client))
            .map(key)
            .collect();
        // A client that is connecting to another node may also be listed as an offline session. Omit that duplicate.
        let is_shown = |client: &Value| {
            let is_duplicate = !is_connected(client) && connected.contains(&key(client));
            let is_wanted = state.is_none_or(|state| is_connected(client) == (state == State::Connected));
            is_wanted && !is_duplicate
        };
        let mut found: Vec<Value> = found.into_iter().filter(is_shown).collect();
        found.sort_by_cached_key(key);
        if self.as_json {
            return print_json(&Value::Array(found));
        }
        let mut out = std::io::stdout().lock();
        let row = |client: &Value| -> Vec<String> {
            let waiting = match (client["queued"].as_u64(), client["waiting"].as_u64()) {
                (Some(queued), Some(waiting)) => (queued + waiting).to_string(),
                _ => "?".to_owned(),
            };
            let text = |field: &&str| escape::cell(&client[*field]);
            let fields = [
                "address",
                "protocol",
                "account",
                "user",
                "since",
                "subscriptions",
                "inflight",
            ];
            let identity = ["client_id", "state"].iter().map(text);
            let cells = identity.chain([node_name(&client["node"])]);
            cells.chain(fields.iter().map(text)).chain([waiting]).collect()
        };
        let titles = [
            "CLIENT", "STATE", "NODE", "ADDRESS", "MQTT", "ACCOUNT", "USER", "SINCE", "FILTERS", "UNACKED",
            "WAITING",
        ];
        print::table(&mut out, &titles, found.iter().map(row).collect())?;
        if subscriptions {
            writeln!(out)?;
            let of_client = |client: &Value| {
                let list = client["subscriptions_list"]
                    .as_array()
                    .cloned()
                    .unwrap_or_default();
                let id = escape::cell(&client["client_id"]);
                let row = move |one: Value| {
                    vec![
                        id.clone(),
                        escape::cell(&one["qos"]),
                        escape::cell(&one["filter"]),
                    ]
                };
                list.into_iter().map(row).collect::<Vec<_>>()
            };
            print::table(
                &mut out,
                &["CLIENT", "QOS", "FILTER"],
                found.iter().flat_map(of_client).collect(),
            )?;
        }
        Ok(())
    }

    async fn kick(&self, client_id: &str, request: Value) -> Result<()> {
        let responses = self
            .admin_request((PREFIX, "CLIENT.KICK"), &request, None)
            .await?;
        let sum = |field: &str| {
            responses
                .iter()
                .filter_map(|response| response["data"][field].as_u64())
                .sum::<u64>()
        };
        let kicked = sum("kicked");
        let forgotten = sum("forgotten");
        let client_id = escape::text(client_id);
        if kicked + forgotten == 0 {
            bail!("client {client_id} not found");
        }
        if self.as_json {
            return print_json(&json!({ "kicked": kicked, "forgotten": forgotten }));
        }
        match (kicked, request["forget"] == true) {
            (0, _) => eprintln!("{client_id} was offline; its session was deleted"),
            (_, true) => eprintln!("{client_id} was disconnected and its session deleted"),
            (_, false) => eprintln!("{client_id} was disconnected"),
        }
        Ok(())
    }

    async fn list_retained(&self, request: Value) -> Result<()> {
        let with_payload = request["payload"] == true;
        let mut found = self
            .list_from_all_nodes("RETAINED.LIST", request, "messages")
            .await?;
        found.sort_by_cached_key(|message| (message["account"].to_string(), message["topic"].to_string()));
        if self.as_json {
            return print_json(&Value::Array(found));
        }
        let mut out = std::io::stdout().lock();
        if with_payload {
            for message in &found {
                let cut = if message["is_cut"] == true { " ..." } else { "" };
                writeln!(
                    out,
                    "{}: {}{cut}",
                    escape::cell(&message["topic"]),
                    escape::cell(&message["payload"])
                )?;
            }
            return Ok(());
        }
        let row = |message: &Value| -> Vec<String> {
            let cells = ["topic", "account", "qos", "time"].map(|field| escape::cell(&message[field]));
            cells
                .into_iter()
                .chain([print::bytes(&message["bytes"])])
                .collect()
        };
        let titles = ["TOPIC", "ACCOUNT", "QOS", "SINCE", "SIZE"];
        print::table(&mut out, &titles, found.iter().map(row).collect())
    }

    async fn delete_retained(&self, request: Value) -> Result<()> {
        let responses = self
            .admin_request((PREFIX, "RETAINED.DELETE"), &request, None)
            .await?;
        let deleted: u64 = responses
            .iter()
            .filter_map(|response| response["data"]["deleted"].as_u64())
            .sum();
        if self.as_json {
            return print_json(&json!({ "deleted": deleted }));
        }
        eprintln!("deleted {deleted} messages");
        Ok(())
    }

    /// Fetches all pages of a list from every node, and tags each item with the node that reported it.
    async fn list_from_all_nodes(&self, verb: &str, mut request: Value, items: &str) -> Result<Vec<Value>> {
        let mut all = Vec::new();
        let mut pending = self.admin_request((PREFIX, verb), &request, None).await?;
        while let Some(mut response) = pending.pop() {
            let node = response["node"].take();
            if let Value::Array(page) = response["data"][items].take() {
                all.extend(page.into_iter().map(|mut item| {
                    item["node"] = node.clone();
                    item
                }));
            }
            if response["data"]["next"].is_string() {
                request["after"] = response["data"]["next"].take();
                request["process"] = response["process"].take();
                pending.extend(self.admin_request((PREFIX, verb), &request, Some(1)).await?);
            }
        }
        Ok(all)
    }
}

/// Formats a node's name. An unnamed node is identified by its 56-character key, which is abbreviated.
fn node_name(value: &Value) -> String {
    const KEY_CHARS: usize = 56;
    const SHOWN: usize = 8;
    match value.as_str() {
        Some(key) if key.len() == KEY_CHARS && key.is_ascii() => escape::text(&key[..SHOWN]),
        _ => escape::cell(value),
    }
}
