//! Suspension of bindings and alternate exchanges whose owners lost permission. They stay in the catalog, but are removed from
//! the view.

use std::ops::Bound;
use std::sync::Arc;

use super::Catalog;
use crate::exchange::{Destination, seq_of};
use crate::owners::{Authorizer, Link, Owners};
use crate::row::{self, Place, Row, To};
use crate::view::Change;

/// Links that are checked without yielding.
const PAGE: usize = 1_024;

impl Catalog {
    /// Records the owners of the row that was just applied. Returns the link that must be checked.
    pub(crate) fn set_owners(&mut self, seq: u64, row: &[u8], owners: Option<Owners>) -> Option<Place> {
        let place = match Row::decode(row)? {
            Row::Exchange(..) => Place::of_exchange(seq),
            Row::AlternateOwners(number) => Place::of_exchange(seq_of(number)?),
            Row::Binding(binding) if owners.is_some() => Place {
                source: binding.source,
                seq,
            },
            Row::Binding(_) | Row::Removal(_) => return None,
        };
        self.link(place)?;
        match owners {
            Some(owners) => self.owners.insert(place, owners),
            None => self.owners.remove(&place),
        };
        Some(place)
    }

    /// As [`Owners::joined_by`].
    pub(crate) fn joined_by(&self, place: Place, user: Option<&str>) -> Option<Owners> {
        self.owners.get(&place)?.joined_by(user)
    }

    /// The next page of links that have owners.
    pub(crate) fn owned(&self, after: Bound<Place>) -> Vec<Place> {
        self.owners
            .range((after, Bound::Unbounded))
            .map(|(place, _)| *place)
            .take(PAGE)
            .collect()
    }

    pub(crate) fn suspended_count(&self) -> usize {
        self.suspended.len()
    }

    /// Suspends or resumes a link, if its state is out of date.
    pub(crate) fn authorize(
        &mut self,
        place: Place,
        account: &str,
        authorizer: &dyn Authorizer,
    ) -> Option<Change> {
        let (link, owners) = (self.link(place)?, self.owners.get(&place));
        let is_suspended = owners.is_some_and(|owners| !authorizer.permits(account, owners, link));
        if is_suspended == self.suspended.contains(&place) {
            return None;
        }
        owners
            .cloned()
            .unwrap_or_default()
            .log_change(account, &link, is_suspended);
        let exchange: Arc<str> = link.source.into();
        match is_suspended {
            true => self.suspended.insert(place),
            false => self.suspended.remove(&place),
        };
        Some(match self.bindings.get(&place).cloned() {
            Some(row) if is_suspended => Change::Unbind { exchange, row },
            Some(row) => Change::Bind { exchange, row },
            None => Change::Alternate {
                exchange,
                is_suspended,
            },
        })
    }

    /// Forgets a removed link. Returns whether it was suspended.
    pub(super) fn forget_owners(&mut self, place: Place) -> bool {
        self.owners.remove(&place);
        self.suspended.remove(&place)
    }

    fn link(&self, place: Place) -> Option<Link<'_>> {
        if let Some(number) = place.exchange() {
            let known = self.exchanges.get(&number)?;
            return Some(Link {
                source: &known.name,
                destination: Destination::Exchange(known.exchange.alternate()?),
                key: None,
            });
        }
        let binding = row::binding(self.bindings.get(&place)?)?;
        let destination = match binding.to {
            To::Queue(name) => Destination::Queue(name),
            To::Exchange(number) => Destination::Exchange(&self.exchanges.get(&number)?.name),
        };
        Some(Link {
            source: &self.exchanges.get(&place.source)?.name,
            destination,
            key: Some(binding.key),
        })
    }
}
