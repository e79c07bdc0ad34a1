//! Exchanges and bindings, of which every node has a copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstem_auth::Actor;
use mainstem_core::auth::Right;
use mainstem_exchanges::{self as topology, Destination, Link, RowRef, Topology};
use mainstem_queues::operations::{self, QueueRequester};
use mainstem_queues::permissions;
use serde_json::Value;
use tokio::time::timeout;
use wire_amqp::Table;

use crate::calls::READ_TIMEOUT;
use crate::model::paging::MAX_LIMIT;
use crate::model::{Binding, BindingFilter, DestinationType, Exchange, ListQuery, Page, U64};
use crate::queues::require_name;
use crate::{Error, Kind, Result, Service, table, version};

/// Number of bindings read per lock acquisition.
pub(crate) const BINDINGS_PER_READ: usize = 2_048;

/// Encodes arguments as an AMQP table. Declarations may nest values, which the admin API refuses.
type Encoder = fn(&BTreeMap<String, Value>) -> Result<Vec<u8>>;

impl Service {
    /// Returns the account's exchanges and bindings, including all confirmed changes.
    pub(crate) async fn topology(&self, actor: &Actor) -> Result<Arc<Topology>> {
        Ok(operations::topology(&self.store()?.backend, &actor.account().name).await?)
    }

    /// Like [`topology`](Self::topology), but without a leader falls back to this node's last copy. Also returns the names of
    /// the disconnected nodes in that case.
    async fn topology_or_last_known(&self, actor: &Actor) -> Result<(Arc<Topology>, Vec<String>)> {
        if let Ok(current) = timeout(READ_TIMEOUT, self.topology(actor)).await {
            return Ok((current?, Vec::new()));
        }
        let store = self.store()?;
        let copy = store.backend.topologies.follow(&actor.account().name);
        if !copy.is_loaded() {
            return Ok((self.topology(actor).await?, Vec::new()));
        }
        Ok((
            copy,
            store
                .streams
                .cluster()
                .known_nodes()
                .into_iter()
                .filter(|node| !node.is_connected)
                .map(|node| node.name)
                .collect(),
        ))
    }

    /// Lists exchanges, except the default exchange.
    pub async fn exchanges(&self, actor: &Actor, query: &ListQuery) -> Result<Page<Exchange>> {
        let by_type = query.sort_key(&["name", "type"])? == "type";
        let matcher = query.matcher();
        let (topology, missing) = self.topology_or_last_known(actor).await?;
        let mut all = topology.exchanges();
        all.retain(|(name, _)| matcher.matches(name));
        let total = all.len();
        query.sort_and_truncate(&mut all, |one, other| {
            query.apply_direction(
                (by_type.then_some(&one.1.kind), &one.0).cmp(&(by_type.then_some(&other.1.kind), &other.0)),
            )
        });
        Ok(Page {
            items: query
                .take_page(all)
                .into_iter()
                .map(|(name, found)| exchange(&name, found))
                .collect(),
            total,
            missing,
        })
    }

    pub async fn exchange(&self, actor: &Actor, name: &str) -> Result<Exchange> {
        Ok(exchange(name, self.topology(actor).await?.exchange(name)?))
    }

    /// Creates an exchange. Succeeds if an equivalent one exists.
    pub async fn create_exchange(&self, actor: &Actor, new: &Exchange) -> Result<()> {
        self.create_exchange_with(actor, new, encode_arguments).await
    }

    pub(crate) async fn create_exchange_with(
        &self,
        actor: &Actor,
        new: &Exchange,
        encode: Encoder,
    ) -> Result<()> {
        let work = async {
            let name = require_name(&new.name)?;
            self.check_exchange_version(actor, name).await?;
            let exchange = topology::Exchange {
                kind: new.kind.as_str().into(),
                durable: new.durable,
                auto_delete: new.auto_delete,
                internal: new.internal,
                arguments: encode(&new.arguments)?.into(),
            };
            Ok(self
                .store()?
                .queues
                .declare_exchange(actor.principal(), name, &exchange)
                .await?)
        };
        actor
            .change(Right::Topology, "exchange.create", &new.name, work)
            .await
    }

    pub async fn delete_exchange(&self, actor: &Actor, name: &str, if_unused: bool) -> Result<()> {
        let work = async {
            self.check_exchange_version(actor, name).await?;
            // In AMQP, deleting a missing exchange succeeds. Report it here, because an operator has probably mistyped the name.
            self.exchange(actor, require_name(name)?).await?;
            Ok(self
                .store()?
                .queues
                .delete_exchange(actor.principal(), name, if_unused)
                .await?)
        };
        actor.change(Right::Topology, "exchange.delete", name, work).await
    }

    async fn check_exchange_version(&self, actor: &Actor, name: &str) -> Result<()> {
        if actor.expected_version().is_some() {
            let current = match self.exchange(actor, name).await {
                Err(error) if error.kind == Kind::NotFound => version::ABSENT,
                found => found?.version.0,
            };
            version::check(actor, "exchange", name, current)?;
        }
        Ok(())
    }

    pub async fn bindings(
        &self,
        actor: &Actor,
        query: &ListQuery,
        filter: &BindingFilter,
    ) -> Result<Page<Binding>> {
        let by_source = query.sort_key(&["source", "destination"])? == "source";
        let matcher = query.matcher();
        let is_wanted = |(_, found): &(RowRef, topology::Binding)| {
            filter
                .source
                .as_deref()
                .is_none_or(|source| source == &*found.source)
                && filter
                    .destination
                    .as_deref()
                    .is_none_or(|destination| destination == &*found.destination)
                && filter
                    .destination_type
                    .is_none_or(|kind| (kind == DestinationType::Exchange) == found.leads_to_exchange)
                && (matcher.matches(&found.source)
                    || matcher.matches(&found.destination)
                    || matcher.matches(&String::from_utf8_lossy(&found.key)))
        };
        let (topology, missing) = self.topology_or_last_known(actor).await?;
        let mut all = Vec::new();
        let mut step = topology.bindings(None, BINDINGS_PER_READ);
        while let Some(&(last, _)) = step.last() {
            all.extend(step.into_iter().filter(is_wanted));
            tokio::task::yield_now().await;
            step = topology.bindings(Some(last), BINDINGS_PER_READ);
        }
        let total = all.len();
        query.sort_and_truncate(&mut all, |(row_ref, one), (other_row_ref, other)| {
            let source = one.source.cmp(&other.source);
            let destination = one.destination.cmp(&other.destination);
            query
                .apply_direction(if by_source {
                    source.then(destination)
                } else {
                    destination.then(source)
                })
                .then(row_ref.cmp(other_row_ref))
        });
        Ok(Page {
            items: query.take_page(all).iter().map(binding).collect(),
            total,
            missing,
        })
    }

    pub async fn create_binding(&self, actor: &Actor, new: &Binding) -> Result<()> {
        self.create_binding_with(actor, new, encode_arguments).await
    }

    pub(crate) async fn create_binding_with(
        &self,
        actor: &Actor,
        new: &Binding,
        encode: Encoder,
    ) -> Result<()> {
        let work = async {
            let link = link_of(new)?;
            permissions::bind(actor.principal(), link)?;
            self.check_destination(actor, link).await?;
            Ok(self
                .store()?
                .queues
                .bind(actor.principal(), link, &parse_table(&encode(&new.arguments)?)?)
                .await?)
        };
        actor
            .change(Right::Topology, "binding.create", &label_of(new), work)
            .await
    }

    /// Deletes the binding with these fields, and returns whether there was one.
    pub(crate) async fn unbind(&self, actor: &Actor, old: &Binding) -> Result<bool> {
        let work = async {
            let topology = self.topology(actor).await?;
            let candidates = similar_bindings(&topology, old);
            self.remove_link(actor, link_of(old)?, &encode_arguments(&old.arguments)?)
                .await?;
            Ok(candidates.iter().any(|id| find_binding(&topology, id).is_none()))
        };
        actor
            .change(Right::Topology, "binding.delete", &label_of(old), work)
            .await
    }

    /// Deletes a binding by ID, which also works if JSON cannot express its key or arguments.
    pub async fn delete_binding(&self, actor: &Actor, id: &str) -> Result<()> {
        let found = find_binding(&*self.topology(actor).await?, id);
        let label = found
            .as_ref()
            .map_or_else(|| id.to_owned(), |found| label_of(&binding(found)));
        let work = async {
            let found = found.ok_or_else(|| Error::not_found("binding", id))?;
            let shown = binding(&found);
            self.remove_link(
                actor,
                Link {
                    key: Some(&found.1.key),
                    ..link_of(&shown)?
                },
                &found.1.arguments,
            )
            .await
        };
        actor
            .change(Right::Topology, "binding.delete", &label, work)
            .await
    }

    async fn remove_link(&self, actor: &Actor, link: Link<'_>, arguments: &[u8]) -> Result<()> {
        permissions::unbind(actor.principal(), link)?;
        self.check_destination(actor, link).await?;
        Ok(self
            .store()?
            .queues
            .unbind(actor.principal(), link, &parse_table(arguments)?)
            .await?)
    }

    /// Checks that a destination queue exists and is not exclusive.
    async fn check_destination(&self, actor: &Actor, link: Link<'_>) -> Result<()> {
        if let Destination::Queue(queue) = link.destination {
            QueueRequester::operator(actor.principal())
                .find(&self.store()?.backend, queue)
                .await?;
        }
        Ok(())
    }
}

pub(crate) fn link_of(binding: &Binding) -> Result<Link<'_>> {
    let destination = match binding.destination_type {
        DestinationType::Queue => Destination::Queue(require_name(&binding.destination)?),
        DestinationType::Exchange => Destination::Exchange(require_name(&binding.destination)?),
    };
    Ok(Link {
        source: require_name(&binding.source)?,
        destination,
        key: Some(binding.routing_key.as_bytes()),
    })
}

fn label_of(binding: &Binding) -> String {
    format!(
        "{} -> {} ({})",
        binding.source, binding.destination, binding.routing_key
    )
}

/// The IDs of the bindings that differ from `wanted` at most in their arguments.
fn similar_bindings(topology: &Topology, wanted: &Binding) -> Vec<String> {
    let pages = std::iter::successors(Some(topology.bindings(None, MAX_LIMIT)), |page| {
        Some(topology.bindings(Some(page.last()?.0), MAX_LIMIT))
    });
    let similar = pages.flatten().filter(|(_, found)| {
        *found.source == *wanted.source
            && *found.destination == *wanted.destination
            && *found.key == *wanted.routing_key.as_bytes()
    });
    similar.map(|found| binding(&found).id).collect()
}

fn find_binding(topology: &Topology, id: &str) -> Option<(RowRef, topology::Binding)> {
    let (source, row) = id.split_once('-')?;
    let source: u64 = source.parse().ok()?;
    let row: u64 = row.parse().ok()?;
    let next = topology
        .bindings(Some((source, row.checked_sub(1)?).into()), 1)
        .pop();
    next.filter(|(row_ref, _)| *row_ref == RowRef::from((source, row)))
}

fn encode_arguments(arguments: &BTreeMap<String, Value>) -> Result<Vec<u8>> {
    let raw = table::write(arguments)?;
    Ok(parse_table(&raw)?.as_bytes().to_vec())
}

pub(crate) fn encode_nested(arguments: &BTreeMap<String, Value>) -> Result<Vec<u8>> {
    Ok(front_clients::amqp::table(
        &arguments.clone().into_iter().collect(),
    )?)
}

pub(crate) fn parse_table(raw: &[u8]) -> Result<Table<'_>> {
    Table::new(raw).map_err(|error| Kind::Invalid.with(error))
}

fn exchange(name: &str, found: topology::Exchange) -> Exchange {
    Exchange {
        name: name.to_owned(),
        version: U64(version::exchange(&found)),
        arguments: table::read(&found.arguments()),
        kind: found.kind.into(),
        durable: found.durable,
        auto_delete: found.auto_delete,
        internal: found.internal,
    }
}

pub(crate) fn binding((row_ref, found): &(RowRef, topology::Binding)) -> Binding {
    let (source, row): (u64, u64) = (*row_ref).into();
    Binding {
        id: format!("{source}-{row}"),
        source: found.source.to_string(),
        destination: found.destination.to_string(),
        destination_type: if found.leads_to_exchange {
            DestinationType::Exchange
        } else {
            DestinationType::Queue
        },
        routing_key: String::from_utf8_lossy(&found.key).into_owned(),
        arguments: table::read(&Table::new(&found.arguments).unwrap_or_default()),
        suspended: found.is_suspended,
    }
}
