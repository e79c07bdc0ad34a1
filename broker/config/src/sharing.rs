//! Code for mappings, exports and imports that the YAML and nats-server configuration formats share.

use mainstem_core::config::{AccountConfig, AuthConfig, GLOBAL_ACCOUNT, MappingDestination, SYSTEM_ACCOUNT};
use mainstem_core::imports::{self, ConfigItem};

pub const FULL_WEIGHT: u8 = 100;

/// Identifies a mapping, export or import, to find its position in the file.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    pub account: String,
    /// The list that holds the entry: `mappings`, `exports` or `imports`.
    pub list: &'static str,
    pub index: usize,
}

/// Builds a mapping destination that gets 100% of the messages.
pub fn whole_destination(subject: &str) -> MappingDestination {
    MappingDestination {
        subject: subject.to_owned(),
        weight: FULL_WEIGHT,
        cluster: None,
    }
}

/// Returns the global account, inserting it at the front of `accounts` if needed. It is listed only if it has mappings.
pub fn global_account(accounts: &mut Vec<AccountConfig>) -> &mut AccountConfig {
    if accounts.first().is_none_or(|first| first.name != GLOBAL_ACCOUNT) {
        accounts.insert(0, named(GLOBAL_ACCOUNT));
    }
    &mut accounts[0]
}

/// # Errors
/// The first invalid entry, with nats-server's message.
pub fn check(auth: &AuthConfig) -> Result<(), (Entry, String)> {
    let mut accounts = auth.accounts.clone();
    if auth.system_account.is_none() && !accounts.iter().any(|one| one.name == SYSTEM_ACCOUNT) {
        accounts.push(named(SYSTEM_ACCOUNT));
    }
    imports::validate(&accounts).map_err(|error| {
        let (list, index) = match error.item {
            ConfigItem::Mapping(index) => ("mappings", index),
            ConfigItem::Export(index) => ("exports", index),
            ConfigItem::Import(index) => ("imports", index),
        };
        let account = error.account;
        (Entry { account, list, index }, error.message)
    })
}

fn named(name: &str) -> AccountConfig {
    AccountConfig {
        name: name.to_owned(),
        ..AccountConfig::default()
    }
}
