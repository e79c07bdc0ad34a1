//! The principal as which an importing account's requests act in the exporter.

use std::sync::Arc;

use super::Principal;
use crate::account::Account;
use crate::config::Permissions;

/// An importer's [grant](Principal::owner) is this prefix and its account's name. Part of format 6.
const GRANT_PREFIX: &str = "$import?";

/// The importing account that a grant names.
pub fn importer_of(grant: &str) -> Option<&str> {
    grant.strip_prefix(GRANT_PREFIX)
}

impl Principal {
    /// May publish to `subjects` of the exporter, which `importer` imports as services, and may subscribe to nothing.
    pub fn importer(exporter: &Arc<Account>, importer: &str, subjects: Vec<String>) -> Self {
        let mut rules = Permissions::default();
        rules.publish.allow = Some(subjects);
        rules.subscribe.allow = Some(Vec::new());
        Self::service(
            &format!("{GRANT_PREFIX}{importer}"),
            Arc::clone(exporter),
            Some(&rules),
        )
    }

    /// The account whose requests an [importer](Self::importer) makes.
    pub fn importing_account(&self) -> Option<&str> {
        importer_of(self.service_name()?)
    }
}
