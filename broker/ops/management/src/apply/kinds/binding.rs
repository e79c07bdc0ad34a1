//! Bindings.

use std::collections::BTreeMap;

use mainstem_declarations::Declaration as _;
use mainstem_declarations::kinds::binding::Binding;
use mainstem_exchanges::matching::Kind as ExchangeKind;
use mainstem_exchanges::{self as topology, Destination, RowRef, is_predeclared, is_reserved};
use mainstem_queues::{permissions, stream_name_of};
use wire_amqp::{Table, Value as Field};

use super::exchange::{self, assess_lost_route, stored_topology};
use super::queue::is_declarable;
use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::exchanges::{BINDINGS_PER_READ, binding, encode_nested, parse_table};
use crate::model::{self, DestinationType};
use crate::{Kind, Result, table, version};

/// The version of every binding, since a binding has no settings that could change.
const PRESENT: u64 = !version::ABSENT;

impl Handler for Binding {
    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        let Some(topology) = stored_topology(context).await? else {
            return Ok(Vec::new());
        };
        // Bindings that differ only in the width of an integer have the same declaration.
        let mut by_name = BTreeMap::new();
        let mut page = topology.bindings(None, BINDINGS_PER_READ);
        while let Some(&(last, _)) = page.last() {
            for found in page.iter().filter_map(|(_, row)| existing(context, row)) {
                by_name.insert(found.declaration.name(), found);
            }
            tokio::task::yield_now().await;
            page = topology.bindings(Some(last), BINDINGS_PER_READ);
        }
        Ok(by_name.into_values().collect())
    }

    async fn get(&self, context: Context<'_>) -> Result<Option<Existing<Self>>> {
        Ok(rows(self, context)
            .await?
            .first()
            .and_then(|(_, row)| existing(context, row)))
    }

    async fn assess(&mut self, context: Context<'_>, current: Option<&Self>) -> Result<Assessment> {
        if current.is_some() {
            return Ok(Assessment::default());
        }
        for name in self.to_exchange.iter().chain([&self.exchange]) {
            if is_reserved(name) && !is_predeclared(name) {
                return Err(
                    Kind::Invalid.with(format!("exchange {name:?} is reserved, and cannot have bindings"))
                );
            }
        }
        permissions::bind(context.actor.principal(), self.link())?;
        let encoded = encode_nested(&self.arguments)?;
        let arguments = parse_table(&encoded)?;
        if table::read(&arguments) != self.arguments {
            return Err(Kind::Invalid.with("arguments: an integer is too large"));
        }
        if let Some(topology) = stored_topology(context).await?
            && let Ok(source) = topology.exchange(&self.exchange)
            && let Ok(kind) = ExchangeKind::parse(&source.kind, &source.arguments())
        {
            kind.check_binding(self.key.as_bytes(), &arguments)
                .map_err(|error| Kind::Invalid.with(error))?;
        }
        Ok(Assessment::default())
    }

    async fn assess_deletion(&self, Context { service, actor }: Context<'_>) -> Result<Assessment> {
        let Some(source) = exchange::existing(&*service.topology(actor).await?, &self.exchange) else {
            return Ok(Assessment::default());
        };
        let mut assessment = assess_lost_route(&source.declaration);
        if source.declaration.auto_delete {
            assessment
                .warnings
                .push("its auto-delete exchange is deleted with the last binding".into());
        }
        Ok(assessment)
    }

    async fn write(&self, Context { service, actor }: Context<'_>, _: Option<&Self>) -> Result<()> {
        let (destination_type, destination) = match self.link().destination {
            Destination::Queue(name) => (DestinationType::Queue, name.to_owned()),
            Destination::Exchange(name) => (DestinationType::Exchange, name.to_owned()),
        };
        let new = model::Binding {
            id: String::new(),
            source: self.exchange.clone(),
            destination,
            destination_type,
            routing_key: self.key.clone(),
            arguments: self.arguments.clone(),
            suspended: false,
        };
        service.create_binding_with(actor, &new, encode_nested).await
    }

    async fn delete(&self, context: Context<'_>) -> Result<()> {
        for row in rows(self, context).await? {
            context
                .service
                .delete_binding(context.actor, &binding(&row).id)
                .await?;
        }
        Ok(())
    }
}

/// The stored bindings that have this declaration.
async fn rows(wanted: &Binding, context: Context<'_>) -> Result<Vec<(RowRef, topology::Binding)>> {
    let Some(topology) = stored_topology(context).await? else {
        return Ok(Vec::new());
    };
    let mut rows = topology.bindings_of(wanted.link());
    rows.retain(|(_, row)| existing(context, row).is_some_and(|found| found.declaration == *wanted));
    Ok(rows)
}

/// Describes a binding, unless its queue is deleted or cannot be declared.
fn existing(Context { service, actor }: Context<'_>, row: &topology::Binding) -> Option<Existing<Binding>> {
    let arguments = Table::new(&row.arguments).unwrap_or_default();
    let mut binding = Binding {
        exchange: row.source.to_string(),
        key: String::from_utf8_lossy(&row.key).into_owned(),
        arguments: table::read(&arguments),
        ..Binding::default()
    };
    if row.leads_to_exchange {
        binding.to_exchange = Some(row.destination.to_string());
    } else {
        let queue = service
            .store()
            .ok()?
            .streams
            .config(&actor.account().name, &stream_name_of(&row.destination))?;
        if !is_declarable(&queue) {
            return None;
        }
        binding.queue = Some(row.destination.to_string());
    }
    let mut found = Existing::new(binding, PRESENT, row.incarnation);
    found.is_suspended = row.is_suspended;
    let mut values = arguments
        .iter()
        .map(|(_, value)| value)
        .chain([Field::Bytes(&row.key)]);
    if values.any(|value| match value {
        Field::Text(bytes) | Field::Bytes(bytes) => str::from_utf8(bytes).is_err(),
        other => matches!(other, Field::Decimal { .. }),
    }) {
        found
            .omissions
            .push("the exact form of a binary or decimal value".into());
    }
    Some(found)
}
