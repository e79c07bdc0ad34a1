//! Exchanges.

use std::sync::Arc;

use mainstem_declarations::kinds::exchange::Exchange;
use mainstem_exchanges::matching::DELAYED;
use mainstem_exchanges::{Topology, is_reserved};
use mainstem_queues::permissions;
use serde_json::Value;

use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::exchanges::{encode_nested, parse_table};
use crate::{Result, model, table, version};

impl Handler for Exchange {
    const IMMUTABLE: &[&str] = &["type", "durable", "auto_delete", "internal", "arguments"];

    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        let Some(topology) = stored_topology(context).await? else {
            return Ok(Vec::new());
        };
        let declared = topology
            .exchanges()
            .into_iter()
            .filter(|(name, _)| !is_reserved(name));
        Ok(declared
            .filter_map(|(name, _)| existing(&topology, &name))
            .collect())
    }

    async fn get(&self, context: Context<'_>) -> Result<Option<Existing<Self>>> {
        Ok(stored_topology(context)
            .await?
            .and_then(|topology| existing(&topology, &self.name)))
    }

    async fn assess(&mut self, context: Context<'_>, current: Option<&Self>) -> Result<Assessment> {
        self.kind.make_ascii_lowercase();
        self.arguments = table::read(&parse_table(&encode_nested(&self.arguments)?)?);
        if current.is_none() {
            let alternate = self.arguments.get("alternate-exchange").and_then(Value::as_str);
            permissions::declare_exchange(context.actor.principal(), &self.name, alternate)?;
        }
        Ok(Assessment::default())
    }

    async fn assess_deletion(&self, _: Context<'_>) -> Result<Assessment> {
        Ok(assess_lost_route(self))
    }

    async fn write(&self, Context { service, actor }: Context<'_>, _: Option<&Self>) -> Result<()> {
        let Self {
            name,
            kind,
            durable,
            auto_delete,
            internal,
            arguments,
        } = self.clone();
        let new = model::Exchange {
            name,
            kind,
            durable,
            auto_delete,
            internal,
            arguments,
            ..model::Exchange::default()
        };
        service.create_exchange_with(actor, &new, encode_nested).await
    }

    async fn delete(&self, Context { service, actor }: Context<'_>) -> Result<()> {
        service.delete_exchange(actor, &self.name, false).await
    }
}

/// Returns the account's exchanges and bindings, or `None` if it never had any: loading them would create their stream.
pub(super) async fn stored_topology(
    Context { service, actor }: Context<'_>,
) -> Result<Option<Arc<Topology>>> {
    let streams = &service.store()?.streams;
    let account = &actor.account().name;
    if !streams.is_enabled(account) || streams.config(account, mainstem_exchanges::STREAM).is_none() {
        return Ok(None);
    }
    service.topology(actor).await.map(Some)
}

/// Assesses the deletion of an exchange, or of one of its bindings.
pub(super) fn assess_lost_route(source: &Exchange) -> Assessment {
    let mut assessment = Assessment::default();
    if source.kind == DELAYED {
        assessment
            .data_loss
            .push("delayed messages that are not due yet lose their route".into());
    }
    assessment
}

pub(super) fn existing(topology: &Topology, name: &str) -> Option<Existing<Exchange>> {
    let (number, found) = topology.numbered_exchange(name)?;
    let exchange = Exchange {
        name: name.to_owned(),
        kind: found.kind.to_string(),
        durable: found.durable,
        auto_delete: found.auto_delete,
        internal: found.internal,
        arguments: table::read(&found.arguments()),
    };
    Some(Existing::new(exchange, version::exchange(&found), number))
}
