//! Subject mappings within an account, and the exports and imports between accounts.

use std::time::Duration;

/// Rewrites the subjects that an account's clients publish to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MappingConfig {
    pub source: String,
    pub destinations: Vec<MappingDestination>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MappingDestination {
    /// May use `$1` and the transform functions.
    pub subject: String,
    /// The percentage of the messages, up to 100.
    pub weight: u8,
    /// Applies only on the nodes of this cluster.
    pub cluster: Option<String>,
}

/// The direction of an export or import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ShareKind {
    /// Messages flow from the exporter to the importer.
    #[default]
    Stream,
    /// Requests flow from the importer to the exporter, and responses back.
    Service,
}

/// How many responses a request to a service gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResponseType {
    #[default]
    Singleton,
    Stream,
    Chunked,
}

/// Subjects that other accounts may import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportConfig {
    pub kind: ShareKind,
    pub subject: String,
    /// The accounts that may import it. `None` makes it public.
    pub accounts: Option<Vec<String>>,
    /// The token of an imported subject, counted from 1, that must be the importer's name.
    pub account_token_position: Option<u32>,
    pub response_type: ResponseType,
    /// How long a response is awaited. Default two minutes.
    pub response_threshold: Option<Duration>,
}

/// Subjects of another account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ImportConfig {
    pub kind: ShareKind,
    /// The exporter.
    pub account: String,
    /// The subject in the exporter's account.
    pub subject: String,
    /// The subject in this account, which may use `$1`.
    pub to: Option<String>,
    /// Puts a stream's subjects below this one. Excludes `to`.
    pub prefix: Option<String>,
    /// Tells a service the details of each requesting client.
    pub share: bool,
    /// A verified activation token grants the import, whatever the export's `accounts`.
    pub is_activated: bool,
}
