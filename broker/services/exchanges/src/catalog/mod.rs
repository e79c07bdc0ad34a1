//! An account's exchanges and bindings, built by applying the rows of its stream.

mod suspension;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::matching::Target;
use foldhash::{HashMap, HashSet};

use crate::exchange::{Binding, Exchange, PREDECLARED, is_reserved, number_of, seq_of};
use crate::owners::Owners;
use crate::row::{self, BindingId, BindingRow, BindingTarget, Row, RowRef};
use crate::view::Change;

/// The indexes needed to validate and apply changes. Messages are routed by a separate [`View`](crate::view::View).
#[derive(Debug)]
pub(crate) struct Catalog {
    numbers_by_name: HashMap<Arc<str>, u64>,
    exchanges: BTreeMap<u64, ExchangeEntry>,
    /// The encoded row of each binding.
    bindings: BTreeMap<RowRef, Arc<[u8]>>,
    binding_seqs: HashMap<BindingId, u64>,
    /// The [incarnations](crate::incarnation) of bindings, by the sequences of their rows.
    incarnations: HashMap<u64, u64>,
    by_target: BTreeSet<(Target, RowRef)>,
    /// Owners of bindings, and of exchanges that have an alternate.
    owners: BTreeMap<RowRef, Owners>,
    suspended: BTreeSet<RowRef>,
    /// The last applied sequence.
    pub(crate) last_seq: u64,
}

#[derive(Debug)]
pub(crate) struct ExchangeEntry {
    pub(crate) number: u64,
    pub(crate) name: Arc<str>,
    pub(crate) exchange: Arc<Exchange>,
    /// The number of bindings with this exchange as their source.
    pub(crate) binding_count: usize,
}

impl Catalog {
    /// Creates a catalog with the predeclared exchanges, and appends their declarations to `changes`.
    pub(crate) fn new(changes: &mut Vec<Change>) -> Self {
        let mut catalog = Self {
            numbers_by_name: HashMap::default(),
            exchanges: BTreeMap::new(),
            bindings: BTreeMap::new(),
            binding_seqs: HashMap::default(),
            incarnations: HashMap::default(),
            by_target: BTreeSet::new(),
            owners: BTreeMap::new(),
            suspended: BTreeSet::new(),
            last_seq: 0,
        };
        for (number, (name, kind)) in (1..).zip(PREDECLARED) {
            let exchange = Exchange::new(kind, &wire_amqp::Table::default());
            changes.push(catalog.add_exchange(number, name, exchange));
        }
        catalog
    }

    pub(crate) fn exchange(&self, name: &str) -> Option<&ExchangeEntry> {
        self.exchanges.get(self.numbers_by_name.get(name)?)
    }

    /// Iterates in declaration order.
    pub(crate) fn exchanges(&self) -> impl Iterator<Item = &ExchangeEntry> {
        self.exchanges.values()
    }

    pub(crate) fn exchange_count(&self) -> usize {
        self.exchanges.len()
    }

    pub(crate) fn binding_count(&self) -> usize {
        self.bindings.len()
    }

    /// Finds a binding by its encoded row.
    pub(crate) fn find(&self, source: u64, row: &[u8]) -> Option<RowRef> {
        let seq = *self.binding_seqs.get(&row::binding_id(row))?;
        Some(RowRef { source, seq })
    }

    pub(crate) fn incarnation(&self, binding: RowRef) -> Option<u64> {
        self.incarnations.get(&binding.seq).copied()
    }

    /// Records the incarnation in the headers of the row that was just applied, if that added a binding.
    pub(crate) fn set_incarnation(&mut self, seq: u64, row: &[u8], headers: &[u8]) {
        if let Some(incarnation) = crate::incarnation::from_headers(headers)
            && self.binding_seqs.get(&row::binding_id(row)) == Some(&seq)
        {
            self.incarnations.insert(seq, incarnation);
        }
    }

    pub(crate) fn bindings_to(&self, target: Target) -> impl Iterator<Item = RowRef> {
        let first = (target, RowRef { source: 0, seq: 0 });
        let all = self.by_target.range(first..);
        all.take_while(move |(other, _)| *other == target)
            .map(|(_, row_ref)| *row_ref)
    }

    pub(crate) fn bindings_of(&self, link: crate::Link<'_>) -> Option<Vec<(RowRef, Binding)>> {
        let source = self.exchange(link.source)?.number;
        let to = match link.destination {
            crate::Destination::Queue(name) => BindingTarget::Queue(name),
            crate::Destination::Exchange(name) => BindingTarget::Exchange(self.exchange(name)?.number),
        };
        let matching = self
            .bindings_to(to.target())
            .filter(|row_ref| row_ref.source == source)
            .filter_map(|row_ref| Some((row_ref, row::binding(self.bindings.get(&row_ref)?)?)))
            .filter(|(_, row)| row.to == to && Some(row.key) == link.key);
        matching
            .map(|(row_ref, row)| Some((row_ref, self.describe(row_ref, &row)?)))
            .collect()
    }

    /// Whether another bound queue has the same name hash.
    pub(crate) fn has_hash_collision(&self, queue: &str) -> bool {
        let row_ref = self.bindings_to(BindingTarget::Queue(queue).target()).next();
        let row = row_ref.and_then(|row_ref| self.bindings.get(&row_ref));
        let entry = row.and_then(|row| row::binding(row));
        entry.is_some_and(|entry| entry.to != BindingTarget::Queue(queue))
    }

    /// Returns up to `limit` bindings after `after`, each with its row reference.
    pub(crate) fn page(&self, after: Option<RowRef>, limit: usize) -> Vec<(RowRef, Binding)> {
        let from = after.map_or(RowRef { source: 0, seq: 0 }, |row_ref| RowRef {
            seq: row_ref.seq + 1,
            ..row_ref
        });
        let listed = |(row_ref, row): (&RowRef, &Arc<[u8]>)| {
            Some((*row_ref, self.describe(*row_ref, &row::binding(row)?)?))
        };
        self.bindings
            .range(from..)
            .filter_map(listed)
            .take(limit)
            .collect()
    }

    fn describe(&self, row_ref: RowRef, binding: &BindingRow<'_>) -> Option<Binding> {
        let name = |number| self.exchanges.get(&number).map(|entry| &entry.name);
        let (destination, leads_to_exchange) = match binding.to {
            BindingTarget::Queue(name) => (name.into(), false),
            BindingTarget::Exchange(number) => ((**name(number)?).into(), true),
        };
        Some(Binding {
            source: Arc::clone(name(binding.source)?),
            destination,
            leads_to_exchange,
            incarnation: self.incarnation(row_ref).unwrap_or(0),
            key: binding.key.into(),
            arguments: binding.arguments.into(),
            is_suspended: self.suspended.contains(&row_ref),
        })
    }

    /// Extends the rows to remove with the auto-delete exchanges that would lose their last binding, transitively.
    pub(crate) fn with_auto_deletes(&self, rows: Vec<RowRef>) -> Vec<RowRef> {
        let mut seen: HashSet<RowRef> = rows.iter().copied().collect();
        let mut lost: HashMap<u64, usize> = HashMap::default();
        let mut waiting = rows.clone();
        let mut all = rows;
        while let Some(row_ref) = waiting.pop() {
            if let Some(number) = row_ref.exchange() {
                let incoming = self.bindings_to(Target::Exchange(number));
                waiting.extend(incoming.filter(|binding| seen.insert(*binding)));
                continue;
            }
            let lost = lost.entry(row_ref.source).or_default();
            *lost += 1;
            let source = self.exchanges.get(&row_ref.source);
            let is_auto_deleted =
                source.is_some_and(|entry| entry.exchange.auto_delete && entry.binding_count == *lost);
            let exchange = seq_of(row_ref.source).map(RowRef::of_exchange);
            if let Some(exchange) = exchange.filter(|exchange| is_auto_deleted && seen.insert(*exchange)) {
                all.push(exchange);
                waiting.push(exchange);
            }
        }
        all
    }

    /// Applies the next row. Returns the rows that are now obsolete, except for the bindings of deleted exchanges, which are
    /// purged by subject.
    pub(crate) fn apply(&mut self, seq: u64, bytes: &[u8], changes: &mut Vec<Change>) -> Vec<RowRef> {
        self.last_seq = seq;
        match Row::decode(bytes) {
            // The broker never writes a reserved name, so a client must have published this row directly to the stream. Discard
            // it.
            Some(Row::Exchange(name, _)) if is_reserved(name) => vec![RowRef::of_exchange(seq)],
            Some(Row::Exchange(name, exchange)) => {
                // The exchange already exists only if a client published this row directly to the stream. The new row replaces
                // it.
                let before = self.exchange(name).map(|entry| entry.number);
                let obsolete = before.map(|number| self.remove_exchange(number, changes));
                changes.push(self.add_exchange(number_of(seq), name, exchange));
                obsolete.unwrap_or_default()
            }
            Some(Row::Binding(binding)) => {
                let row_ref = RowRef {
                    source: binding.source,
                    seq,
                };
                match self.add_binding(row_ref, &binding, bytes, changes) {
                    Some(()) => Vec::new(),
                    None => vec![row_ref],
                }
            }
            Some(Row::AlternateOwners(source)) if self.exchanges.contains_key(&source) => Vec::new(),
            Some(Row::AlternateOwners(source)) => vec![RowRef { source, seq }],
            Some(Row::Removal(places)) => {
                let mut obsolete = Vec::new();
                for row_ref in places {
                    obsolete.push(row_ref);
                    match row_ref.exchange() {
                        Some(number) => obsolete.extend(self.remove_exchange(number, changes)),
                        None => {
                            let unbound = self.remove_binding(row_ref, changes);
                            changes.extend(unbound);
                        }
                    }
                }
                obsolete
            }
            None => {
                tracing::warn!(seq, "ignoring an unreadable exchange or binding record");
                Vec::new()
            }
        }
    }

    fn add_exchange(&mut self, number: u64, name: &str, exchange: Exchange) -> Change {
        let name: Arc<str> = name.into();
        let exchange = Arc::new(exchange);
        self.numbers_by_name.insert(Arc::clone(&name), number);
        let entry = ExchangeEntry {
            number,
            name: Arc::clone(&name),
            exchange: Arc::clone(&exchange),
            binding_count: 0,
        };
        self.exchanges.insert(number, entry);
        Change::Declare {
            name,
            number,
            exchange,
        }
    }

    /// Adds a binding. Returns `None` if its source or destination exchange was deleted.
    fn add_binding(
        &mut self,
        row_ref: RowRef,
        binding: &BindingRow<'_>,
        row: &[u8],
        changes: &mut Vec<Change>,
    ) -> Option<()> {
        let id = row::binding_id(row);
        let target = binding.to.target();
        if let Some(seq) = self.binding_seqs.get(&id) {
            // The binding already exists, because its row is rewritten when its owners change. Remove the old one first.
            let before = RowRef { seq: *seq, ..row_ref };
            let unbound = self.remove_binding(before, changes);
            changes.extend(unbound);
        }
        let target_exists = match target {
            Target::Exchange(number) => self.exchanges.contains_key(&number),
            Target::Queue(_) => true,
        };
        let source = self.exchanges.get_mut(&row_ref.source)?;
        if !target_exists {
            return None;
        }
        source.binding_count += 1;
        let exchange = Arc::clone(&source.name);
        if let BindingTarget::Queue(name) = binding.to
            && self.bindings_to(target).next().is_none()
        {
            changes.push(Change::AddQueue {
                number: row::queue_number(name),
                queue: name.into(),
            });
        }
        let row: Arc<[u8]> = row.into();
        self.binding_seqs.insert(id, row_ref.seq);
        self.by_target.insert((target, row_ref));
        self.bindings.insert(row_ref, Arc::clone(&row));
        changes.push(Change::Bind { exchange, row });
        Some(())
    }

    /// Removes a binding, and returns the change to apply to the view, if any.
    fn remove_binding(&mut self, row_ref: RowRef, changes: &mut Vec<Change>) -> Option<Change> {
        let row = self.bindings.remove(&row_ref)?;
        let was_suspended = self.forget_owners(row_ref);
        self.binding_seqs.remove(&row::binding_id(&row));
        self.incarnations.remove(&row_ref.seq);
        let target = row::binding(&row)?.to.target();
        self.by_target.remove(&(target, row_ref));
        if let Target::Queue(number) = target
            && self.bindings_to(target).next().is_none()
        {
            changes.push(Change::RemoveQueue { number });
        }
        let source = self.exchanges.get_mut(&row_ref.source)?;
        source.binding_count -= 1;
        (!was_suspended).then(|| Change::Unbind {
            exchange: Arc::clone(&source.name),
            row,
        })
    }

    /// Removes an exchange and all bindings from or to it. Returns the bindings to it.
    fn remove_exchange(&mut self, number: u64, changes: &mut Vec<Change>) -> Vec<RowRef> {
        let incoming: Vec<RowRef> = self.bindings_to(Target::Exchange(number)).collect();
        for row_ref in &incoming {
            let unbound = self.remove_binding(*row_ref, changes);
            changes.extend(unbound);
        }
        let row_ref = |seq| RowRef { source: number, seq };
        let outgoing: Vec<RowRef> = self
            .bindings
            .range(row_ref(0)..=row_ref(u64::MAX))
            .map(|(row_ref, _)| *row_ref)
            .collect();
        for row_ref in outgoing {
            // No `Unbind` is needed: the view drops them with the exchange.
            self.remove_binding(row_ref, changes);
        }
        if let Some(seq) = seq_of(number) {
            self.forget_owners(RowRef::of_exchange(seq));
        }
        if let Some(entry) = self.exchanges.remove(&number) {
            self.numbers_by_name.remove(&entry.name);
            changes.push(Change::Delete(entry.name));
        }
        incoming
    }
}
