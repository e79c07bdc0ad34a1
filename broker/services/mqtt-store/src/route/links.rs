//! Announces the filters of stored MQTT sessions over leaf links, because an offline session has no live subscription.

use std::collections::HashMap;
use std::sync::Arc;

use mainstem_core::account::Account;

use super::levels::Levels;

/// Maximum filters announced exactly. Further filters are widened to their first topic level, which attracts unwanted messages.
const MAX_FILTERS: usize = 10_000;
const MAX_FILTER_BYTES: usize = 256;

pub(super) struct LinkFilters {
    account: Arc<Account>,
    /// The announced filters, each with whether it was seen in a session since the last scan of the sessions began.
    filters: HashMap<Box<[u8]>, bool>,
}

impl LinkFilters {
    pub(super) fn new(account: &Arc<Account>) -> Self {
        Self {
            account: Arc::clone(account),
            filters: HashMap::new(),
        }
    }

    /// The number of session filters announced over leaf links; 0 if the account has no link.
    pub(super) fn announced_count(&self) -> usize {
        if self.account.has_links() {
            self.filters.len()
        } else {
            0
        }
    }

    /// Adds a session filter whose first topic level is `level`. Returns whether leaf links now announce more filters.
    pub(super) fn add(&mut self, filter: &[u8], level: &[u8]) -> bool {
        let before = self.filters.len();
        if filter.len() <= MAX_FILTER_BYTES && (before < MAX_FILTERS || self.filters.contains_key(filter)) {
            self.confirm(filter);
        } else if Levels::ALL.contains(&level) {
            self.confirm(b">");
        } else {
            self.confirm(level);
            self.confirm(&[level, b".>"].concat());
        }
        self.announced_count() > before
    }

    fn confirm(&mut self, filter: &[u8]) {
        match self.filters.get_mut(filter) {
            Some(is_confirmed) => *is_confirmed = true,
            None => {
                self.filters.insert(filter.into(), true);
                self.account.add_link_filter(filter);
            }
        }
    }

    pub(super) fn unconfirm(&mut self) {
        self.filters
            .values_mut()
            .for_each(|is_confirmed| *is_confirmed = false);
    }

    pub(super) fn remove_unconfirmed(&mut self) {
        for (filter, _) in self.filters.extract_if(|_, is_confirmed| !*is_confirmed) {
            self.account.remove_link_filter(&filter);
        }
    }
}

impl Drop for LinkFilters {
    fn drop(&mut self) {
        self.unconfirm();
        self.remove_unconfirmed();
    }
}

#[cfg(test)]
mod tests {
    use mainstem_core::account::Accounts;

    use super::*;

    #[test]
    fn too_many_filters_fall_back_to_their_level_until_they_are_gone() {
        let mut links = LinkFilters::new(&Accounts::default().global());
        for number in 0..MAX_FILTERS + 10 {
            links.add(format!("devices.{number}").as_bytes(), b"devices");
        }
        assert!(links.filters.len() == MAX_FILTERS + 2 && links.filters.contains_key(&b"devices.>"[..]));
        links.unconfirm();
        links.add(b"devices.7", b"devices");
        links.remove_unconfirmed();
        assert_eq!(
            links.filters.keys().collect::<Vec<_>>(),
            [&Box::from(&b"devices.7"[..])]
        );
    }
}
