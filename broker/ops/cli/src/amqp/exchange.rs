//! `mainstem exchange`.

use std::io::Write as _;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::args::{Binding, Exchange, ExchangeVerb};
use super::{cell, flags, table};
use crate::desk::print_json;
use crate::{Server, confirm, print, tame};

impl Server {
    pub(crate) async fn exchange(&self, command: Exchange) -> Result<()> {
        let account = command.reach.account.as_deref();
        match command.verb {
            ExchangeVerb::Ls => {
                let all = self.ask_amqp("EXCHANGE.LIST", account, json!({})).await?;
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
                let question = json!({
                    "name": name, "type": kind, "auto_delete": auto_delete, "internal": internal,
                    "arguments": table(arguments),
                });
                let done = self.ask_amqp("EXCHANGE.DECLARE", account, question).await?;
                self.say_done(&done, &format!("declared {}", tame::text(&name)))
            }
            ExchangeVerb::Delete {
                name,
                if_unused,
                force,
            } => {
                let shown = tame::text(&name);
                confirm(force, &format!("Delete exchange {shown} and its bindings"))?;
                let question = json!({ "name": name, "if_unused": if_unused });
                let done = self.ask_amqp("EXCHANGE.DELETE", account, question).await?;
                self.say_done(&done, &format!("deleted {shown}"))
            }
            ExchangeVerb::Bind(binding) => {
                let done = self.ask_amqp("BINDING.ADD", account, question(binding)).await?;
                self.say_done(&done, "bound")
            }
            ExchangeVerb::Unbind(binding) => {
                let done = self
                    .ask_amqp("BINDING.REMOVE", account, question(binding))
                    .await?;
                self.say_done(&done, "binding removed")
            }
        }
    }

    fn list_exchanges(&self, exchanges: &Value) -> Result<()> {
        if self.as_json {
            return print_json(exchanges);
        }
        let row = |exchange: &Value| {
            let names = ["name", "type"].map(|name| tame::cell(&exchange[name]));
            let rest = [flags(exchange, &FLAGS), cell(&exchange["arguments"])];
            names.into_iter().chain(rest).collect()
        };
        let rows = exchanges.as_array().into_iter().flatten().map(row).collect();
        let titles = ["EXCHANGE", "TYPE", "KIND", "ARGUMENTS"];
        print::table(&mut std::io::stdout().lock(), &titles, rows)
    }

    async fn show_exchange(&self, account: Option<&str>, name: &str) -> Result<()> {
        let all = self.ask_amqp("EXCHANGE.LIST", account, json!({})).await?;
        let mut all = all["exchanges"].as_array().into_iter().flatten();
        let Some(exchange) = all.find(|exchange| exchange["name"] == name) else {
            bail!("exchange {} not found", tame::text(name));
        };
        let question = json!({ "source": name });
        let bindings = self.all_of("BINDING.LIST", account, question, "bindings").await?;
        if self.as_json {
            let mut shown = exchange.clone();
            shown["bindings"] = Value::Array(bindings);
            return print_json(&shown);
        }
        print::pairs(&[
            ("Name", tame::cell(&exchange["name"])),
            ("Type", tame::cell(&exchange["type"])),
            ("Kind", flags(exchange, &FLAGS)),
            ("Arguments", cell(&exchange["arguments"])),
        ])?;
        let row = |binding: &Value| {
            let texts = ["destination", "destination_type", "routing_key"];
            let texts = texts.map(|name| tame::cell(&binding[name]));
            texts.into_iter().chain([cell(&binding["arguments"])]).collect()
        };
        let mut out = std::io::stdout().lock();
        writeln!(out)?;
        let titles = ["DESTINATION", "TYPE", "KEY", "ARGUMENTS"];
        print::table(&mut out, &titles, bindings.iter().map(row).collect())
    }
}

const FLAGS: [&str; 3] = ["durable", "auto_delete", "internal"];

fn question(binding: Binding) -> Value {
    let destination_type = if binding.to_exchange { "exchange" } else { "queue" };
    json!({
        "source": binding.exchange, "destination": binding.to, "destination_type": destination_type,
        "routing_key": binding.key, "arguments": table(binding.arguments),
    })
}
