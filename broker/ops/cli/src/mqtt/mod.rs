//! `mainstem mqtt`: merges the MQTT client state that all nodes report.

pub mod args;
mod trace;

use std::collections::HashSet;
use std::io::Write as _;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use self::args::{Mqtt, MqttVerb, State};
use super::desk::print_json;
use super::{Server, confirm, print, tame};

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
                let question =
                    json!({ "account": account, "client_id": client_id, "subscriptions": subscriptions });
                self.clients(question, state, subscriptions).await
            }
            MqttVerb::Kick { client_id, forget } => {
                let question = json!({ "account": account, "client_id": client_id, "forget": forget });
                self.kick(&client_id, question).await
            }
            MqttVerb::Retained {
                filter,
                payload,
                delete,
                force,
            } => {
                let question = json!({ "account": account, "filter": filter, "payload": payload });
                match delete {
                    true => {
                        let shown = tame::text(&filter);
                        confirm(force, &format!("Delete the retained messages of {shown}"))?;
                        self.delete_retained(question).await
                    }
                    false => self.retained(question).await,
                }
            }
            MqttVerb::Trace { client_id, payload } => {
                let question = json!({ "account": account, "client_id": client_id, "payload": payload });
                self.trace(&client_id, &question).await
            }
        }
    }

    async fn clients(&self, question: Value, state: Option<State>, subscriptions: bool) -> Result<()> {
        let found = self.pages("CLIENT.LIST", question, "clients").await?;
        let key = |client: &Value| (client["account"].to_string(), client["client_id"].to_string());
        let is_connected = |client: &Value| client["state"] == "connected";
        let connected: HashSet<_> = found
            .iter()
            .filter(|client| is_connected(client))
            .map(key)
            .collect();
        // A client that is connecting to another node may also be listed as an offline session. Omit that duplicate.
        let is_shown = |client: &Value| {
            let is_twice = !is_connected(client) && connected.contains(&key(client));
            let is_wanted = state.is_none_or(|state| is_connected(client) == (state == State::Connected));
            is_wanted && !is_twice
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
            let text = |field: &&str| tame::cell(&client[*field]);
            let place = [
                "address",
                "protocol",
                "account",
                "user",
                "since",
                "subscriptions",
                "inflight",
            ];
            let who = ["client_id", "state"].iter().map(text);
            let cells = who.chain([node_name(&client["node"])]);
            cells.chain(place.iter().map(text)).chain([waiting]).collect()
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
                let id = tame::cell(&client["client_id"]);
                let row =
                    move |one: Value| vec![id.clone(), tame::cell(&one["qos"]), tame::cell(&one["filter"])];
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

    async fn kick(&self, client_id: &str, question: Value) -> Result<()> {
        let answers = self.ask_desk((PREFIX, "CLIENT.KICK"), &question, None).await?;
        let sum = |field: &str| {
            answers
                .iter()
                .filter_map(|answer| answer["data"][field].as_u64())
                .sum::<u64>()
        };
        let (kicked, forgotten) = (sum("kicked"), sum("forgotten"));
        let client_id = tame::text(client_id);
        if kicked + forgotten == 0 {
            bail!("client {client_id} not found");
        }
        if self.as_json {
            return print_json(&json!({ "kicked": kicked, "forgotten": forgotten }));
        }
        match (kicked, question["forget"] == true) {
            (0, _) => eprintln!("{client_id} was offline; its session was deleted"),
            (_, true) => eprintln!("{client_id} was disconnected and its session deleted"),
            (_, false) => eprintln!("{client_id} was disconnected"),
        }
        Ok(())
    }

    async fn retained(&self, question: Value) -> Result<()> {
        let with_payload = question["payload"] == true;
        let mut found = self.pages("RETAINED.LIST", question, "messages").await?;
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
                    tame::cell(&message["topic"]),
                    tame::cell(&message["payload"])
                )?;
            }
            return Ok(());
        }
        let row = |message: &Value| -> Vec<String> {
            let cells = ["topic", "account", "qos", "time"].map(|field| tame::cell(&message[field]));
            cells
                .into_iter()
                .chain([print::bytes(&message["bytes"])])
                .collect()
        };
        let titles = ["TOPIC", "ACCOUNT", "QOS", "SINCE", "SIZE"];
        print::table(&mut out, &titles, found.iter().map(row).collect())
    }

    async fn delete_retained(&self, question: Value) -> Result<()> {
        let answers = self
            .ask_desk((PREFIX, "RETAINED.DELETE"), &question, None)
            .await?;
        let deleted: u64 = answers
            .iter()
            .filter_map(|answer| answer["data"]["deleted"].as_u64())
            .sum();
        if self.as_json {
            return print_json(&json!({ "deleted": deleted }));
        }
        eprintln!("deleted {deleted} messages");
        Ok(())
    }

    /// Fetches all pages of a list from every node, and tags each item with the node that reported it.
    async fn pages(&self, verb: &str, mut question: Value, items: &str) -> Result<Vec<Value>> {
        let mut all = Vec::new();
        let mut open = self.ask_desk((PREFIX, verb), &question, None).await?;
        while let Some(mut answer) = open.pop() {
            let node = answer["node"].take();
            if let Value::Array(page) = answer["data"][items].take() {
                all.extend(page.into_iter().map(|mut item| {
                    item["node"] = node.clone();
                    item
                }));
            }
            if answer["data"]["next"].is_string() {
                question["after"] = answer["data"]["next"].take();
                question["process"] = answer["process"].take();
                open.extend(self.ask_desk((PREFIX, verb), &question, Some(1)).await?);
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
        Some(key) if key.len() == KEY_CHARS && key.is_ascii() => tame::text(&key[..SHOWN]),
        _ => tame::cell(value),
    }
}
