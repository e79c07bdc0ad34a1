//! `mainstem mqtt`: merges the MQTT client state that all nodes report.

pub mod args;
mod clients;
mod retained;
mod trace;

use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_admin_api::verbs::mqtt::{Params, Trace};
use mainstem_admin_api::verbs::{Part, Verb};
use serde::Serialize;
use serde_json::json;

use self::args::{ClientVerb, ListClients, Mqtt, MqttVerb, RetainedVerb};
use super::admin_request::{NodeResponse, warn_if_incomplete};
use super::{Server, print};

/// Timeout for each further node's response once the first has arrived.
const NEXT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const MISPLACED_ARGUMENTS: &str = "arguments go after ls, info or rm";

/// A client or a retained message, with the node that reported it.
#[derive(Serialize)]
struct Reported<T> {
    #[serde(flatten)]
    item: T,
    node: Option<String>,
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
                let request = Params {
                    client_id: Some(client_id.clone()),
                    payload,
                    ..params(account)
                };
                self.trace(&client_id, &Trace(request)).await
            }
        }
    }

    /// Sends a request to all nodes, and warns if their responses are incomplete.
    async fn ask_all_nodes<T, V: Verb<Response = Part<T>>>(
        &self,
        verb: &V,
    ) -> Result<Vec<NodeResponse<Part<T>>>> {
        let responses = self
            .collect::<V>(&json!(verb), None, NEXT_RESPONSE_TIMEOUT)
            .await?;
        let stored = if V::NAME.starts_with("CLIENT.") {
            "offline sessions"
        } else {
            "retained messages"
        };
        warn_if_incomplete(&responses, stored);
        Ok(responses)
    }

    /// Fetches all pages of a list from every node. `split` returns a page's items, and the cursor of the next page.
    async fn list_from_all_nodes<T, P, V: Verb<Response = Part<P>>>(
        &self,
        verb: fn(Params) -> V,
        mut request: Params,
        split: fn(P) -> (Vec<T>, Option<String>),
    ) -> Result<Vec<Reported<T>>> {
        let mut all = Vec::new();
        let mut pending = self.ask_all_nodes(&verb(request.clone())).await?;
        while let Some(response) = pending.pop() {
            let (items, next) = split(response.data.data);
            all.extend(items.into_iter().map(|item| Reported {
                item,
                node: response.node.clone(),
            }));
            if next.is_some() {
                request.after = next;
                request.process = response.process;
                pending.extend(self.collect::<V>(&json!(request), Some(1), self.timeout).await?);
            }
        }
        Ok(all)
    }
}

fn params(account: Option<&str>) -> Params {
    Params {
        account: account.map(str::to_owned),
        ..Params::default()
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
