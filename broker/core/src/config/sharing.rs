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
    /// The destination subject, which may use wildcard references such as `$1` and the transform functions.
    pub subject: String,
    /// The percentage of matching messages that go to this destination, up to 100.
    pub weight: u8,
    /// If set, the destination applies only on the nodes of the named cluster.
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
    /// The accounts that may import this export. `None` makes the export public.
    pub accounts: Option<Vec<String>>,
    /// The position, counted from 1, of the subject token that must equal the importing account's name.
    pub account_token_position: Option<u32>,
    pub response_type: ResponseType,
    /// How long a request to the exported service waits for a response. The default is two minutes.
    pub response_threshold: Option<Duration>,
}

/// An import of a stream or service that another account exports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ImportConfig {
    pub kind: ShareKind,
    /// The name of the exporting account.
    pub account: String,
    /// The subject in the exporter's account.
    pub subject: String,
    /// The subject in the importing account, which may use wildcard references such as `$1`.
    pub to: Option<String>,
    /// A prefix for the subjects of a stream import. Cannot be combined with `to`.
    pub prefix: Option<String>,
    /// Whether requests to the imported service include details of the requesting client.
    pub share: bool,
    /// Whether a verified activation token authorizes the import, even if the export's `accounts` omits the importer.
    pub is_activated: bool,
}
