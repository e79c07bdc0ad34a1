//! Suspension of bindings and alternate exchanges whose owners lost permission. They stay in the catalog, but are removed from
//! the view.

use std::ops::Bound;
use std::sync::Arc;

use super::Catalog;
use crate::exchange::{Destination, seq_of};
use crate::owners::{Authorizer, Link, Owners, log_change};
use crate::row::{self, BindingTarget, Row, RowRef};
use crate::view::Change;

/// Maximum links (bindings and alternate exchanges) whose permissions are checked without yielding.
const LINKS_PER_PAGE: usize = 1_024;

impl Catalog {
    /// Records the owners of the row that was just applied. Returns the row of the binding or alternate exchange whose
    /// permissions must now be checked.
    pub(crate) fn set_owners(&mut self, seq: u64, row: &[u8], owners: Option<Owners>) -> Option<RowRef> {
        let row_ref = match Row::decode(row)? {
            Row::Exchange(..) => RowRef::of_exchange(seq),
            Row::AlternateOwners(number) => RowRef::of_exchange(seq_of(number)?),
            Row::Binding(binding) if owners.is_some() => RowRef {
                source: binding.source,
                seq,
            },
            Row::Binding(_) | Row::Removal(_) => return None,
        };
        self.link(row_ref)?;
        match owners {
            Some(owners) => self.owners.insert(row_ref, owners),
            None => self.owners.remove(&row_ref),
        };
        Some(row_ref)
    }

    /// Returns the row's owners after `user` has repeated the declaration; `None` if they stay the same.
    pub(crate) fn owners_after_redeclaration(&self, row_ref: RowRef, user: Option<&str>) -> Option<Owners> {
        self.owners.get(&row_ref)?.after_redeclaration(user)
    }

    /// Returns the next page of bindings and alternate exchanges that have owners.
    pub(crate) fn owned_links(&self, after: Bound<RowRef>) -> Vec<RowRef> {
        self.owners
            .range((after, Bound::Unbounded))
            .map(|(row_ref, _)| *row_ref)
            .take(LINKS_PER_PAGE)
            .collect()
    }

    /// Returns a binding or alternate exchange that has owners.
    pub(crate) fn owned_link(&self, row_ref: RowRef) -> Option<(Link<'_>, &Owners)> {
        self.link(row_ref).zip(self.owners.get(&row_ref))
    }

    pub(crate) fn suspended_count(&self) -> usize {
        self.suspended.len()
    }

    /// Suspends or resumes a binding or alternate exchange according to its owners' permissions. Returns the change to the view,
    /// if any.
    pub(crate) fn authorize(
        &mut self,
        row_ref: RowRef,
        account: &str,
        authorizer: &dyn Authorizer,
    ) -> Option<Change> {
        let link = self.link(row_ref)?;
        let owners = self.owners.get(&row_ref);
        let is_suspended = owners.is_some_and(|owners| !authorizer.permits(account, owners, link));
        if is_suspended == self.suspended.contains(&row_ref) {
            return None;
        }
        log_change(
            owners.into_iter().flat_map(Owners::names),
            account,
            &link,
            is_suspended,
        );
        let exchange: Arc<str> = link.source.into();
        if is_suspended {
            self.suspended.insert(row_ref);
        } else {
            self.suspended.remove(&row_ref);
        };
        Some(match self.bindings.get(&row_ref).cloned() {
            Some(row) if is_suspended => Change::Unbind { exchange, row },
            Some(row) => Change::Bind { exchange, row },
            None => Change::Alternate {
                exchange,
                is_suspended,
            },
        })
    }

    /// Forgets a removed link. Returns whether it was suspended.
    pub(super) fn forget_owners(&mut self, row_ref: RowRef) -> bool {
        self.owners.remove(&row_ref);
        self.suspended.remove(&row_ref)
    }

    fn link(&self, row_ref: RowRef) -> Option<Link<'_>> {
        if let Some(number) = row_ref.exchange() {
            let entry = self.exchanges.get(&number)?;
            return Some(Link {
                source: &entry.name,
                destination: Destination::Exchange(entry.exchange.alternate()?),
                key: None,
            });
        }
        let binding = row::binding(self.bindings.get(&row_ref)?)?;
        let destination = match binding.to {
            BindingTarget::Queue(name) => Destination::Queue(name),
            BindingTarget::Exchange(number) => Destination::Exchange(&self.exchanges.get(&number)?.name),
        };
        Some(Link {
            source: &self.exchanges.get(&row_ref.source)?.name,
            destination,
            key: Some(binding.key),
        })
    }
}
