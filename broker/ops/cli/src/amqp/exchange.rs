//! `mainstem exchange`.

use std::io::Write as _;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::args::{Binding, Exchange, ExchangeVerb};
use super::{Arguments, arguments_cell, flags_cell};
use crate::response::WithJson;
use crate::{Server, confirm, escape, output, print};

/// An exchange, with the fields of RabbitMQ's definitions.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct ExchangeInfo {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    durable: bool,
    auto_delete: bool,
    internal: bool,
    arguments: Arguments,
}

impl ExchangeInfo {
    fn flags(&self) -> String {
        flags_cell(&[
            ("durable", self.durable),
            ("auto-delete", self.auto_delete),
            ("internal", self.internal),
        ])
    }
}

/// A binding, with the fields of RabbitMQ's definitions.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct BindingInfo {
    source: String,
    destination: String,
    destination_type: String,
    routing_key: String,
    arguments: Arguments,
    /// A state, and no part of an exported definition.
    #[serde(skip_serializing)]
    suspended: bool,
}

impl Server {
    pub(crate) async fn exchange(&self, command: Exchange) -> Result<()> {
        let account = command.target.account.as_deref();
        match command.verb {
            ExchangeVerb::Ls => self.list_exchanges(&self.exchanges(account).await?),
            ExchangeVerb::Info { name } => self.show_exchange(account, &name).await,
            ExchangeVerb::Create {
                name,
                kind,
                auto_delete,
                internal,
                arguments,
            } => {
                let request = json!({
                    "name": name, "type": kind, "auto_delete": auto_delete, "internal": internal,
                    "arguments": Arguments::from_iter(arguments),
                });
                self.amqp_change("EXCHANGE.DECLARE", account, request, &format!("declared {name}"))
                    .await
            }
            ExchangeVerb::Rm {
                name,
                if_unused,
                force,
            } => {
                let shown = escape::text(&name);
                confirm(force, &format!("Delete exchange {shown} and its bindings"))?;
                let request = json!({ "name": name, "if_unused": if_unused });
                self.amqp_change("EXCHANGE.DELETE", account, request, &format!("deleted {shown}"))
                    .await
            }
            ExchangeVerb::Bind(binding) => {
                self.amqp_change("BINDING.ADD", account, binding_request(binding), "bound")
                    .await
            }
            ExchangeVerb::Unbind(binding) => self.unbind(account, binding).await,
        }
    }

    async fn unbind(&self, account: Option<&str>, binding: Binding) -> Result<()> {
        #[derive(Deserialize)]
        struct Unbound {
            removed: bool,
        }
        let Binding {
            exchange, to, key, ..
        } = &binding;
        let absent = format!(
            "nothing was removed: {exchange} has no binding to {to} with the key {key:?} and these arguments; `mainstem exchange info` lists its bindings"
        );
        let done: WithJson<Unbound> = self
            .amqp_request("BINDING.REMOVE", account, binding_request(binding))
            .await?;
        let line = if done.removed { "binding removed" } else { &absent };
        self.report_success(&done, line)
    }

    pub(super) async fn exchanges(&self, account: Option<&str>) -> Result<Vec<WithJson<ExchangeInfo>>> {
        self.list_all_pages("EXCHANGE.LIST", account, json!({})).await
    }

    /// All bindings, or those from the exchange `source`.
    pub(super) async fn bindings(
        &self,
        account: Option<&str>,
        source: Option<&str>,
    ) -> Result<Vec<WithJson<BindingInfo>>> {
        self.list_all_pages("BINDING.LIST", account, json!({ "source": source }))
            .await
    }

    fn list_exchanges(&self, exchanges: &[WithJson<ExchangeInfo>]) -> Result<()> {
        if self.as_json {
            return print::json(&exchanges);
        }
        let rows = exchanges.iter().map(|exchange| {
            vec![
                exchange.name.clone(),
                exchange.kind.clone(),
                exchange.flags(),
                arguments_cell(&exchange.arguments),
            ]
        });
        let titles = ["EXCHANGE", "TYPE", "KIND", "ARGUMENTS"];
        print::table(&mut output::stdout(), &titles, rows.collect())
    }

    async fn show_exchange(&self, account: Option<&str>, name: &str) -> Result<()> {
        let mut all = self.exchanges(account).await?.into_iter();
        let exchange = all.find(|exchange| exchange.name == name);
        let mut exchange = exchange.with_context(|| format!("exchange {} not found", escape::text(name)))?;
        let bindings = self.bindings(account, Some(name)).await?;
        if self.as_json {
            exchange.json["bindings"] = json!(bindings);
            return print::json(&exchange);
        }
        print::pairs(&[
            ("Name", exchange.name.clone()),
            ("Type", exchange.kind.clone()),
            ("Kind", exchange.flags()),
            ("Arguments", arguments_cell(&exchange.arguments)),
        ])?;
        let rows = bindings.iter().map(|binding| {
            let mark = if binding.suspended { " (suspended)" } else { "" };
            vec![
                binding.destination.clone(),
                binding.destination_type.clone() + mark,
                binding.routing_key.clone(),
                arguments_cell(&binding.arguments),
            ]
        });
        let mut out = output::stdout();
        writeln!(out)?;
        let titles = ["DESTINATION", "TYPE", "KEY", "ARGUMENTS"];
        print::table(&mut out, &titles, rows.collect())
    }
}

fn binding_request(binding: Binding) -> Value {
    let destination_type = if binding.to_exchange { "exchange" } else { "queue" };
    json!({
        "source": binding.exchange, "destination": binding.to, "destination_type": destination_type,
        "routing_key": binding.key, "arguments": Arguments::from_iter(binding.arguments),
    })
}
