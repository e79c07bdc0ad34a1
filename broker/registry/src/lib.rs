//! The schema registry, stored in one replicated stream per account.
