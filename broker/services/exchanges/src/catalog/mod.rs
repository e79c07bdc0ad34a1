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
use crate::row::{self, BindingRow, Id, Place, Row, To};
use crate::view::Change;

/// The indexes needed to validate and apply changes. Messages are routed by a separate [`View`](crate::view::View).
#[derive(Debug)]
pub(crate) struct Catalog {
    numbers: HashMap<Arc<str>, u64>,
    exchanges: BTreeMap<u64, Known>,
    /// The encoded row of each binding.
    bindings: BTreeMap<Place, Arc<[u8]>>,
    seqs: HashMap<Id, u64>,
    by_target: BTreeSet<(Target, Place)>,
    /// Owners of bindings, and of exchanges that have an alternate.
    owners: BTreeMap<Place, Owners>,
    suspended: BTreeSet<Place>,
    /// The last applied sequence.
    pub(crate) last_seq: u64,
}

#[derive(Debug)]
pub(crate) struct Known {
    pub(crate) number: u64,
    pub(crate) name: Arc<str>,
    pub(crate) exchange: Arc<Exchange>,
    /// The number of bindings with this exchange as their source.
    pub(crate) bindings: usize,
}

impl Catalog {
    /// Creates a catalog with the predeclared exchanges, and appends their declarations to `changes`.
    pub(crate) fn new(changes: &mut Vec<Change>) -> Self {
        let mut catalog = Self {
            numbers: HashMap::default(),
            exchanges: BTreeMap::new(),
            bindings: BTreeMap::new(),
            seqs: HashMap::default(),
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

    pub(crate) fn exchange(&self, name: &str) -> Option<&Known> {
        self.exchanges.get(self.numbers.get(name)?)
    }

    /// Iterates in declaration order.
    pub(crate) fn exchanges(&self) -> impl Iterator<Item = &Known> {
        self.exchanges.values()
    }

    pub(crate) fn exchange_count(&self) -> usize {
        self.exchanges.len()
    }

    pub(crate) fn binding_count(&self) -> usize {
        self.bindings.len()
    }

    /// Finds a binding by its encoded row.
    pub(crate) fn find(&self, source: u64, row: &[u8]) -> Option<Place> {
        let seq = *self.seqs.get(&row::binding_id(row))?;
        Some(Place { source, seq })
    }

    pub(crate) fn bindings_to(&self, target: Target) -> impl Iterator<Item = Place> {
        let first = (target, Place { source: 0, seq: 0 });
        let all = self.by_target.range(first..);
        all.take_while(move |(other, _)| *other == target)
            .map(|(_, place)| *place)
    }

    /// Whether another bound queue has the same name hash.
    pub(crate) fn has_clash(&self, queue: &str) -> bool {
        let place = self.bindings_to(To::Queue(queue).target()).next();
        let row = place.and_then(|place| self.bindings.get(&place));
        let known = row.and_then(|row| row::binding(row));
        known.is_some_and(|known| known.to != To::Queue(queue))
    }

    /// Returns up to `limit` bindings after `after`, each with its row reference.
    pub(crate) fn page(&self, after: Option<Place>, most: usize) -> Vec<(Place, Binding)> {
        let from = after.map_or(Place { source: 0, seq: 0 }, |place| Place {
            seq: place.seq + 1,
            ..place
        });
        let listed = |(place, row): (&Place, &Arc<[u8]>)| Some((*place, self.describe(&row::binding(row)?)?));
        self.bindings
            .range(from..)
            .filter_map(listed)
            .take(most)
            .collect()
    }

    fn describe(&self, binding: &BindingRow<'_>) -> Option<Binding> {
        let name = |number| self.exchanges.get(&number).map(|known| &known.name);
        let (destination, leads_to_exchange) = match binding.to {
            To::Queue(name) => (name.into(), false),
            To::Exchange(number) => ((**name(number)?).into(), true),
        };
        Some(Binding {
            source: Arc::clone(name(binding.source)?),
            destination,
            leads_to_exchange,
            key: binding.key.into(),
            arguments: binding.arguments.into(),
        })
    }

    /// Extends the rows to remove with the auto-delete exchanges that would lose their last binding, transitively.
    pub(crate) fn with_what_follows(&self, rows: Vec<Place>) -> Vec<Place> {
        let mut seen: HashSet<Place> = rows.iter().copied().collect();
        let mut lost: HashMap<u64, usize> = HashMap::default();
        let (mut waiting, mut all) = (rows.clone(), rows);
        while let Some(place) = waiting.pop() {
            if let Some(number) = place.exchange() {
                let lead_there = self.bindings_to(Target::Exchange(number));
                waiting.extend(lead_there.filter(|binding| seen.insert(*binding)));
                continue;
            }
            let lost = lost.entry(place.source).or_default();
            *lost += 1;
            let source = self.exchanges.get(&place.source);
            let goes = source.is_some_and(|known| known.exchange.auto_delete && known.bindings == *lost);
            let exchange = seq_of(place.source).map(Place::of_exchange);
            if let Some(exchange) = exchange.filter(|exchange| goes && seen.insert(*exchange)) {
                all.push(exchange);
                waiting.push(exchange);
            }
        }
        all
    }

    /// Applies the next row. Returns the rows that are now obsolete, except for the bindings of deleted exchanges, which are
    /// purged by subject.
    pub(crate) fn apply(&mut self, seq: u64, bytes: &[u8], changes: &mut Vec<Change>) -> Vec<Place> {
        self.last_seq = seq;
        match Row::decode(bytes) {
            // Only an external writer could store a reserved name.
            Some(Row::Exchange(name, _)) if is_reserved(name) => vec![Place::of_exchange(seq)],
            Some(Row::Exchange(name, exchange)) => {
                // The exchange already exists only if an external writer stored this row.
                let before = self.exchange(name).map(|known| known.number);
                let dead = before.map(|number| self.remove_exchange(number, changes));
                changes.push(self.add_exchange(number_of(seq), name, exchange));
                dead.unwrap_or_default()
            }
            Some(Row::Binding(binding)) => {
                let place = Place {
                    source: binding.source,
                    seq,
                };
                match self.add_binding(place, &binding, bytes, changes) {
                    Some(()) => Vec::new(),
                    None => vec![place],
                }
            }
            Some(Row::AlternateOwners(source)) if self.exchanges.contains_key(&source) => Vec::new(),
            Some(Row::AlternateOwners(source)) => vec![Place { source, seq }],
            Some(Row::Removal(places)) => {
                let mut dead = Vec::new();
                for place in places {
                    dead.push(place);
                    match place.exchange() {
                        Some(number) => dead.extend(self.remove_exchange(number, changes)),
                        None => {
                            let unbound = self.remove_binding(place, changes);
                            changes.extend(unbound);
                        }
                    }
                }
                dead
            }
            None => {
                tracing::warn!(seq, "ignoring an unreadable exchange or binding record");
                Vec::new()
            }
        }
    }

    fn add_exchange(&mut self, number: u64, name: &str, exchange: Exchange) -> Change {
        let (name, exchange): (Arc<str>, _) = (name.into(), Arc::new(exchange));
        self.numbers.insert(Arc::clone(&name), number);
        let known = Known {
            number,
            name: Arc::clone(&name),
            exchange: Arc::clone(&exchange),
            bindings: 0,
        };
        self.exchanges.insert(number, known);
        Change::Declare {
            name,
            number,
            exchange,
        }
    }

    /// Returns `None` if the source or destination exchange was deleted.
    fn add_binding(
        &mut self,
        place: Place,
        binding: &BindingRow<'_>,
        row: &[u8],
        changes: &mut Vec<Change>,
    ) -> Option<()> {
        let (id, target) = (row::binding_id(row), binding.to.target());
        if let Some(seq) = self.seqs.get(&id) {
            // The row is rewritten when its owners change.
            let before = Place { seq: *seq, ..place };
            let unbound = self.remove_binding(before, changes);
            changes.extend(unbound);
        }
        let leads_somewhere = match target {
            Target::Exchange(number) => self.exchanges.contains_key(&number),
            Target::Queue(_) => true,
        };
        let source = self.exchanges.get_mut(&place.source)?;
        if !leads_somewhere {
            return None;
        }
        source.bindings += 1;
        let exchange = Arc::clone(&source.name);
        if let To::Queue(name) = binding.to
            && self.bindings_to(target).next().is_none()
        {
            changes.push(Change::Name {
                number: row::queue_number(name),
                queue: name.into(),
            });
        }
        let row: Arc<[u8]> = row.into();
        self.seqs.insert(id, place.seq);
        self.by_target.insert((target, place));
        self.bindings.insert(place, Arc::clone(&row));
        changes.push(Change::Bind { exchange, row });
        Some(())
    }

    /// Removes a binding, and returns the change to apply to the view, if any.
    fn remove_binding(&mut self, place: Place, changes: &mut Vec<Change>) -> Option<Change> {
        let row = self.bindings.remove(&place)?;
        let was_suspended = self.forget_owners(place);
        self.seqs.remove(&row::binding_id(&row));
        let target = row::binding(&row)?.to.target();
        self.by_target.remove(&(target, place));
        if let Target::Queue(number) = target
            && self.bindings_to(target).next().is_none()
        {
            changes.push(Change::Forget { number });
        }
        let source = self.exchanges.get_mut(&place.source)?;
        source.bindings -= 1;
        (!was_suspended).then(|| Change::Unbind {
            exchange: Arc::clone(&source.name),
            row,
        })
    }

    /// Removes an exchange and all bindings from or to it. Returns the bindings to it.
    fn remove_exchange(&mut self, number: u64, changes: &mut Vec<Change>) -> Vec<Place> {
        let lead_there: Vec<Place> = self.bindings_to(Target::Exchange(number)).collect();
        for place in &lead_there {
            let unbound = self.remove_binding(*place, changes);
            changes.extend(unbound);
        }
        let place = |seq| Place { source: number, seq };
        let own: Vec<Place> = self
            .bindings
            .range(place(0)..=place(u64::MAX))
            .map(|(place, _)| *place)
            .collect();
        for place in own {
            // No `Unbind` is needed: the view drops them with the exchange.
            self.remove_binding(place, changes);
        }
        if let Some(seq) = seq_of(number) {
            self.forget_owners(Place::of_exchange(seq));
        }
        if let Some(known) = self.exchanges.remove(&number) {
            self.numbers.remove(&known.name);
            changes.push(Change::Delete(known.name));
        }
        lead_there
    }
}
