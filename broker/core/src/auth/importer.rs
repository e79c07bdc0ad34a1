//! The principal under which requests to an imported service are authorized in the exporting account.

use std::sync::Arc;

use super::Principal;
use crate::account::Account;
use crate::config::Permissions;

/// An importer's [grant](Principal::owner) is this prefix and its account's name. Part of storage format 6.
const GRANT_PREFIX: &str = "$import?";

/// Extracts the importing account's name from an encoded grant. Returns `None` for any other kind of grant.
pub fn importer_of(grant: &str) -> Option<&str> {
    grant.strip_prefix(GRANT_PREFIX)
}

impl Principal {
    /// Creates the principal for `importer`'s service requests. It may only publish to the imported `subjects` of `exporter`.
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

    /// The name of the importing account, if this is an [importer](Self::importer) principal.
    pub fn importing_account(&self) -> Option<&str> {
        importer_of(self.service_name()?)
    }
}
