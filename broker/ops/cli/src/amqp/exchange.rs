//! `mainstem exchange`.

use std::io::Write as _;

use anyhow::{Context as _, Result};
use mainstem_admin_api::verbs::amqp::{
    AddBinding, Arguments, BindingSpec, DeclareExchange, DeleteExchange, ListBindings, ListExchanges,
    RemoveBinding,
};
use mainstem_admin_api::{self as api, DestinationType};
use serde_json::json;

use super::args::{Binding, Exchange, ExchangeVerb};
use super::{arguments_cell, flags_cell};
use crate::response::name_of;
use crate::{Server, confirm, escape, output, print};

fn flags(exchange: &api::Exchange) -> String {
    flags_cell(&[
        ("durable", exchange.durable),
        ("auto-delete", exchange.auto_delete),
        ("internal", exchange.internal),
    ])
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
                let success = format!("declared {name}");
                let verb = DeclareExchange {
                    name,
                    kind: Some(kind),
                    durable: None,
                    auto_delete,
                    internal,
                    arguments: Arguments::from_iter(arguments),
                };
                self.amqp_change(account, &verb, &success).await
            }
            ExchangeVerb::Rm {
                name,
                if_unused,
                force,
            } => {
                let shown = escape::text(&name);
                confirm(force, &format!("Delete exchange {shown} and its bindings"))?;
                self.amqp_change(
                    account,
                    &DeleteExchange { name, if_unused },
                    &format!("deleted {shown}"),
                )
                .await
            }
            ExchangeVerb::Bind(binding) => {
                self.amqp_change(account, &AddBinding(spec(binding)), "bound")
                    .await
            }
            ExchangeVerb::Unbind(binding) => self.unbind(account, binding).await,
        }
    }

    async fn unbind(&self, account: Option<&str>, binding: Binding) -> Result<()> {
        let Binding {
            exchange, to, key, ..
        } = &binding;
        let absent = format!(
            "nothing was removed: {exchange} has no binding to {to} with the key {key:?} and these arguments; `mainstem exchange info` lists its bindings"
        );
        let done = self.call(account, &RemoveBinding(spec(binding))).await?;
        let line = if done.removed { "binding removed" } else { &absent };
        self.report_success(&done, line)
    }

    pub(super) async fn exchanges(&self, account: Option<&str>) -> Result<Vec<api::Exchange>> {
        Ok(self.call(account, &ListExchanges {}).await?.exchanges)
    }

    /// All bindings, or those from the exchange `source`.
    pub(super) async fn bindings(
        &self,
        account: Option<&str>,
        source: Option<&str>,
    ) -> Result<Vec<api::Binding>> {
        let mut verb = ListBindings {
            source: source.map(str::to_owned),
            after: None,
        };
        let mut all = Vec::new();
        loop {
            let page = self.call(account, &verb).await?;
            all.extend(page.bindings);
            verb.after = page.next;
            if verb.after.is_none() {
                return Ok(all);
            }
        }
    }

    fn list_exchanges(&self, exchanges: &[api::Exchange]) -> Result<()> {
        if self.as_json {
            return print::json(&exchanges);
        }
        let rows = exchanges.iter().map(|exchange| {
            vec![
                exchange.name.clone(),
                exchange.kind.clone(),
                flags(exchange),
                arguments_cell(&exchange.arguments),
            ]
        });
        let titles = ["EXCHANGE", "TYPE", "KIND", "ARGUMENTS"];
        print::table(&mut output::stdout(), &titles, rows.collect())
    }

    async fn show_exchange(&self, account: Option<&str>, name: &str) -> Result<()> {
        let mut all = self.exchanges(account).await?.into_iter();
        let exchange = all.find(|exchange| exchange.name == name);
        let exchange = &exchange.with_context(|| format!("exchange {} not found", escape::text(name)))?;
        let bindings = self.bindings(account, Some(name)).await?;
        if self.as_json {
            let mut shown = json!(exchange);
            shown["bindings"] = json!(bindings);
            return print::json(&shown);
        }
        print::pairs(&[
            ("Name", exchange.name.clone()),
            ("Type", exchange.kind.clone()),
            ("Kind", flags(exchange)),
            ("Arguments", arguments_cell(&exchange.arguments)),
        ])?;
        let rows = bindings.iter().map(|binding| {
            let mark = if binding.suspended { " (suspended)" } else { "" };
            vec![
                binding.destination.clone(),
                name_of(&binding.destination_type) + mark,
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

fn spec(binding: Binding) -> BindingSpec {
    let destination_type = if binding.to_exchange {
        DestinationType::Exchange
    } else {
        DestinationType::Queue
    };
    BindingSpec {
        source: binding.exchange,
        destination: binding.to,
        destination_type: Some(destination_type),
        routing_key: binding.key,
        arguments: Arguments::from_iter(binding.arguments),
    }
}
