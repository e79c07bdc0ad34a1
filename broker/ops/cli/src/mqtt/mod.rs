//! `mainstem mqtt`: merges the MQTT client state that all nodes report.

pub mod args;
mod clients;
mod retained;
mod trace;

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::args::{ClientVerb, ListClients, Mqtt, MqttVerb, RetainedVerb};
use super::admin_request::{NodeResponse, warn_if_incomplete};
use super::response::WithJson;
use super::{Server, print};

/// Subject prefix of the MQTT frontend's admin requests.
const PREFIX: &str = "$JS.API.MQTT.";
const MISPLACED_ARGUMENTS: &str = "arguments go after ls, info or rm";

/// One node's page of clients or retained messages.
#[derive(Deserialize)]
struct Page {
    #[serde(default, rename = "clients", alias = "messages")]
    items: Vec<serde_json::Map<String, Value>>,
    next: Option<String>,
}

impl Server {
    pub(super) async fn mqtt(&self, command: Mqtt) -> Result<()> {
        let account = command.account.as_deref();
        match command.verb {
            MqttVerb::Clients { list, verb: None } => self.mqtt_clients(account, ClientVerb::Ls(list)).await,
            MqttVerb::Clients {
                list,
                verb: Some(verb),
            } => {
                ensure!(list == ListClients::default(), MISPLACED_ARGUMENTS);
                self.mqtt_clients(account, verb).await
            }
            MqttVerb::Kick { client_id, forget } => self.kick(account, &client_id, forget).await,
            MqttVerb::Retained {
                filter,
                payload,
                delete,
                force,
                verb,
            } => {
                ensure!(
                    verb.is_none() || !(filter.is_some() || payload || delete),
                    MISPLACED_ARGUMENTS
                );
                let filter = filter.unwrap_or_else(|| "#".to_owned());
                let implied = if delete {
                    RetainedVerb::Rm { filter, force }
                } else {
                    RetainedVerb::Ls { filter, payload }
                };
                self.retained(account, verb.unwrap_or(implied)).await
            }
            MqttVerb::Trace { client_id, payload } => {
                let request = json!({ "account": account, "client_id": client_id, "payload": payload });
                self.trace(&client_id, &request).await
            }
        }
    }

    /// Sends a request to all nodes, and warns if their responses are incomplete.
    async fn ask_all_nodes<T: DeserializeOwned>(
        &self,
        verb: &str,
        request: &Value,
    ) -> Result<Vec<NodeResponse<WithJson<T>>>> {
        let responses = self.admin_request_as((PREFIX, verb), request, None).await?;
        let stored = if verb.starts_with("CLIENT.") {
            "offline sessions"
        } else {
            "retained messages"
        };
        warn_if_incomplete(&responses, stored);
        Ok(responses)
    }

    /// Fetches all pages of a list from every node, and tags each item with the node that reported it.
    async fn list_from_all_nodes<T: DeserializeOwned>(
        &self,
        verb: &str,
        mut request: Value,
    ) -> Result<Vec<WithJson<T>>> {
        let mut all = Vec::new();
        let mut pending = self.ask_all_nodes::<Page>(verb, &request).await?;
        while let Some(response) = pending.pop() {
            for mut item in response.data.typed.items {
                item.insert("node".to_owned(), json!(response.node));
                all.push(serde_json::from_value(item.into())?);
            }
            if let Some(next) = response.data.typed.next {
                request["after"] = next.into();
                request["process"] = json!(response.process);
                pending.extend(self.admin_request_as((PREFIX, verb), &request, Some(1)).await?);
            }
        }
        Ok(all)
    }
}

/// The order of lists: by account and name, each compared as JSON text.
fn sort_key(account: &str, name: &str) -> [String; 2] {
    [account, name].map(|text| json!(text).to_string())
}

/// Formats a node's name. An unnamed node is identified by its 56-character key, which is abbreviated.
fn node_name(name: Option<&str>) -> String {
    const KEY_CHARS: usize = 56;
    const SHOWN: usize = 8;
    print::or_dash(name.map(|name| {
        if name.len() == KEY_CHARS && name.is_ascii() {
            &name[..SHOWN]
        } else {
            name
        }
    }))
}
