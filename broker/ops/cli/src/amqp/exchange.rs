//! `mainstem exchange`.

use std::io::Write as _;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::args::{Binding, Exchange, ExchangeVerb};
use super::{arguments_cell, arguments_table, flags_cell};
use crate::admin_request::print_json;
use crate::{Server, confirm, escape, print};

impl Server {
    pub(crate) async fn exchange(&self, command: Exchange) -> Result<()> {
        let account = command.target.account.as_deref();
        match command.verb {
            ExchangeVerb::Ls => {
                let all = self.amqp_request("EXCHANGE.LIST", account, json!({})).await?;
                self.list_exchanges(&all["exchanges"])
            }
            ExchangeVerb::Info { name } => self.show_exchange(account, &name).await,
            ExchangeVerb::Declare {
                name,
                kind,
                auto_delete,
                internal,
                arguments,
            } => {
                let request = json!({
                    "name": name, "type": kind, "auto_delete": auto_delete, "internal": internal,
                    "arguments": arguments_table(arguments),
                });
                let done = self.amqp_request("EXCHANGE.DECLARE", account, request).await?;
                self.report_success(&done, &format!("declared {}", escape::text(&name)))
            }
            ExchangeVerb::Delete {
                name,
                if_unused,
                force,
            } => {
                let shown = escape::text(&name);
                confirm(force, &format!("Delete exchange {shown} and its bindings"))?;
                let request = json!({ "name": name, "if_unused": if_unused });
                let done = self.amqp_request("EXCHANGE.DELETE", account, request).await?;
                self.report_success(&done, &format!("deleted {shown}"))
            }
            ExchangeVerb::Bind(binding) => {
                let done = self
                    .amqp_request("BINDING.ADD", account, binding_request(binding))
                    .await?;
                self.report_success(&done, "bound")
            }
            ExchangeVerb::Unbind(binding) => {
                let done = self
                    .amqp_request("BINDING.REMOVE", account, binding_request(binding))
                    .await?;
                self.report_success(&done, "binding removed")
            }
        }
    }

    fn list_exchanges(&self, exchanges: &Value) -> Result<()> {
        if self.as_json {
            return print_json(exchanges);
        }
        let row = |exchange: &Value| {
            let names = ["name", "type"].map(|name| escape::cell(&exchange[name]));
            let rest = [
                flags_cell(exchange, &FLAGS),
                arguments_cell(&exchange["arguments"]),
            ];
            names.into_iter().chain(rest).collect()
        };
        let rows = exchanges.as_array().into_iter().flatten().map(row).collect();
        let titles = ["EXCHANGE", "TYPE", "KIND", "ARGUMENTS"];
        print::table(&mut std::io::stdout().lock(), &titles, rows)
    }

    async fn show_exchange(&self, account: Option<&str>, name: &str) -> Result<()> {
        let all = self.amqp_request("EXCHANGE.LIST", account, json!({})).await?;
        let mut all = all["exchanges"].as_array().into_iter().flatten();
        let Some(exchange) = all.find(|exchange| exchange["name"] == name) else {
            bail!("exchange {} not found", escape::text(name));
        };
        let request = json!({ "source": name });
        let bindings = self
            .list_all_pages("BINDING.LIST", account, request, "bindings")
            .await?;
        if self.as_json {
            let mut shown = exchange.clone();
            shown["bindings"] = Value::Array(bindings);
            return print_json(&shown);
        }
        print::pairs(&[
            ("Name", escape::cell(&exchange["name"])),
            ("Type", escape::cell(&exchange["type"])),
            ("Kind", flags_cell(exchange, &FLAGS)),
            ("Arguments", arguments_cell(&exchange["arguments"])),
        ])?;
        let row = |binding: &Value| {
            let texts = ["destination", "destination_type", "routing_key"];
            let texts = texts.map(|name| escape::cell(&binding[name]));
            texts
                .into_iter()
                .chain([arguments_cell(&binding["arguments"])])
                .collect()
        };
        let mut out = std::io::stdout().lock();
        writeln!(out)?;
        let titles = ["DESTINATION", "TYPE", "KEY", "ARGUMENTS"];
        print::table(&mut out, &titles, bindings.iter().map(row).collect())
    }
}

const FLAGS: [&str; 3] = ["durable", "auto_delete", "internal"];

fn binding_request(binding: Binding) -> Value {
    let destination_type = if binding.to_exchange { "exchange" } else { "queue" };
    json!({
        "source": binding.exchange, "destination": binding.to, "destination_type": destination_type,
        "routing_key": binding.key, "arguments": arguments_table(binding.arguments),
    })
}
