//! An account's compiled mappings, imports and exports, and how they are derived from the configuration.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use super::import::{self, Directory, ImportError, Link};
use super::mapping::{Mapping, Outcome, Seed};
use super::may_handle;
use crate::account::{Account, AccountId, Accounts};
use crate::auth::Principal;
use crate::config::{AccountConfig, ImportConfig, ShareKind};
use crate::interest::{Trie, Value};
use crate::subject;

/// One of an account's configured imports: either active, or inactive for the given reason.
pub(super) type Import = Result<Arc<Link>, ImportError>;

/// An account's compiled mappings, imports and exports. A table is immutable; a configuration change replaces it.
pub(crate) struct Table {
    pub(super) config: Arc<AccountConfig>,
    mappings: Vec<Mapping>,
    /// The account's own imports, in the order of its configuration.
    pub(super) imports: Vec<Import>,
    /// Other accounts' active imports from this account.
    pub(super) importers: Vec<Arc<Link>>,
    /// For each importing account, the principal under which its service requests are authorized in this account.
    pub(super) principals: HashMap<AccountId, Arc<Principal>>,
    filters: Trie<Entries>,
    has_service_exports: bool,
}

/// The mapping, service export and imports that are registered under one subject filter.
#[derive(Clone, Default)]
struct Entries {
    mapping: Option<usize>,
    is_service_export: bool,
    links: Vec<Arc<Link>>,
}

impl Value for Entries {
    fn is_empty(&self) -> bool {
        self.mapping.is_none() && !self.is_service_export && self.links.is_empty()
    }
}

/// The imports through which messages on one subject are forwarded to other accounts.
pub(crate) struct Exits {
    /// Other accounts' stream imports.
    pub(super) streams: Vec<Arc<Link>>,
    /// The account's own service imports.
    pub(super) services: Vec<Arc<Link>>,
    /// Whether the subject is the reply subject of a request that this node sent to an imported service.
    pub(super) is_response: bool,
}

impl Table {
    fn new(
        config: Arc<AccountConfig>,
        cluster: &str,
        imports: Vec<Import>,
        importers: Vec<Arc<Link>>,
    ) -> Self {
        // One trie indexes mappings, service exports and imports by their filter in this account.
        let mut filters = Trie::<Entries>::default();
        let mut mappings = Vec::new();
        for mapping in &config.mappings {
            let source = &mapping.source;
            match Mapping::compile(mapping, cluster) {
                Ok(mapping) => {
                    filters.update(source.as_bytes(), |entries| {
                        entries.mapping.get_or_insert(mappings.len());
                    });
                    mappings.push(mapping);
                }
                Err(error) => tracing::warn!(
                    account = config.name,
                    "ignoring the mapping of {source:?}: {error}"
                ),
            }
        }
        let mut has_service_exports = false;
        for export in &config.exports {
            let filter = export.subject.as_bytes();
            if export.kind == ShareKind::Service && subject::is_insertable(filter) {
                filters.update(filter, |entries| entries.is_service_export = true);
                has_service_exports = true;
            }
        }
        // Messages leave the account through its own service imports, and through other accounts' stream imports.
        let mut add = |filter: &str, link: &Arc<Link>| {
            filters.update(filter.as_bytes(), |entries| entries.links.push(Arc::clone(link)));
        };
        for link in imports.iter().flatten() {
            if link.config.kind == ShareKind::Service {
                add(&link.terms.local_filter, link);
            }
        }
        let mut services = HashMap::<AccountId, (&Link, Vec<String>)>::new();
        for link in &importers {
            match link.config.kind {
                ShareKind::Stream => add(&link.config.subject, link),
                ShareKind::Service => {
                    let (_, subjects) = services.entry(link.importer.id).or_insert((&**link, Vec::new()));
                    subjects.push(link.config.subject.clone());
                }
            }
        }
        // Each importer of services gets a principal that may publish only to the subjects that it imports.
        let principals = services.into_iter().map(|(id, (link, subjects))| {
            let principal = Principal::importer(&link.exporter, &link.importer.name, subjects);
            (id, Arc::new(principal))
        });
        let principals = principals.collect();
        Self {
            config,
            mappings,
            imports,
            importers,
            principals,
            filters,
            has_service_exports,
        }
    }

    /// Whether each published message must be inspected, to map it or to remove a forged `Nats-Request-Info` header.
    pub(crate) fn inspects_publishes(&self) -> bool {
        !self.mappings.is_empty() || self.has_service_exports
    }

    /// Applies the first mapping that matches.
    pub(super) fn map(&self, subject: &[u8], seed: &Seed<'_>, salt: u64, out: &mut Vec<u8>) -> Outcome {
        let mapping = self.mapping_for(subject);
        mapping.map_or(Outcome::Same, |mapping| mapping.apply(subject, seed, salt, out))
    }

    #[inline]
    pub(super) fn mapping_for(&self, subject: &[u8]) -> Option<&Mapping> {
        if self.mappings.is_empty() {
            return None;
        }
        let mut first = usize::MAX;
        self.filters.visit(subject, &mut |entries| {
            let applies = |index: &usize| may_handle(subject, self.mappings[*index].source());
            first = first.min(entries.mapping.filter(applies).unwrap_or(usize::MAX));
        });
        self.mappings.get(first)
    }

    pub(crate) fn exports_service(&self, subject: &[u8]) -> bool {
        let mut is_found = false;
        if self.has_service_exports {
            self.filters
                .visit(subject, &mut |entries| is_found |= entries.is_service_export);
        }
        is_found
    }

    /// Visits the imports of one kind whose filter matches a subject of this account. Returns the number of the subject's
    /// leading tokens that the result depends on.
    pub(super) fn visit(&self, kind: ShareKind, subject: &[u8], mut visit: impl FnMut(&Arc<Link>)) -> usize {
        self.filters.visit(subject, &mut |entries| {
            let links = entries.links.iter().filter(|link| link.config.kind == kind);
            links.for_each(&mut visit);
        })
    }

    pub(super) fn links(&self, kind: ShareKind, subject: &[u8]) -> Vec<Arc<Link>> {
        let mut links = Vec::new();
        self.visit(kind, subject, |link| links.push(Arc::clone(link)));
        links
    }

    fn is_compiled_from(&self, config: &AccountConfig, imports: &[Import], importers: &[Arc<Link>]) -> bool {
        let address = |import: &Import| import.as_ref().map(Arc::as_ptr).map_err(Clone::clone);
        is_same_sharing(&self.config, config)
            && self.imports.iter().map(address).eq(imports.iter().map(address))
            && (self.importers.iter().map(Arc::as_ptr)).eq(importers.iter().map(Arc::as_ptr))
    }
}

fn is_same_sharing(one: &AccountConfig, other: &AccountConfig) -> bool {
    one.mappings == other.mappings && one.exports == other.exports && one.imports == other.imports
}

fn has_entries(config: &AccountConfig) -> bool {
    !(config.mappings.is_empty() && config.exports.is_empty() && config.imports.is_empty())
}

impl Account {
    /// The account from which this one imports the service on `subject`, if any.
    pub(crate) fn service_exporter(&self, subject: &[u8]) -> Option<Arc<Self>> {
        let links = self
            .imports
            .with_table(|table| table.links(ShareKind::Service, subject))?;
        links.first().map(|link| Arc::clone(&link.exporter))
    }
}

impl Link {
    /// Whether the importer still imports this subject from the exporter, even if the import's other settings have changed.
    pub(super) fn is_active(&self) -> bool {
        let is_granted = |table: &Table| {
            let mut links = table.imports.iter().flatten();
            links.any(|link| {
                link.exporter.id == self.exporter.id
                    && link.config.kind == self.config.kind
                    && link.config.subject == self.config.subject
            })
        };
        self.importer.imports.with_table(is_granted) == Some(true)
    }
}

impl Account {
    /// Returns the imports by which messages on `subject` leave the account, if any, and the number of the subject's leading
    /// tokens that the result depends on.
    pub(crate) fn exits(&self, subject: &[u8]) -> (Option<Box<Exits>>, usize) {
        if !self.imports.is_used() {
            return (None, 0);
        }
        let mut exits = Exits {
            streams: Vec::new(),
            services: Vec::new(),
            is_response: self.is_own_reply(subject),
        };
        let tokens = self.imports.with_table(|table| {
            exits.streams = table.links(ShareKind::Stream, subject);
            table.visit(ShareKind::Service, subject, |link| {
                exits.services.push(Arc::clone(link))
            })
        });
        let has_any = exits.is_response || !exits.streams.is_empty() || !exits.services.is_empty();
        (has_any.then(|| Box::new(exits)), tokens.unwrap_or(0))
    }

    /// Whether a mapping, a service import or another account's stream import has exactly this filter.
    pub(crate) fn has_import_or_mapping_at(&self, filter: &[u8]) -> bool {
        let is_taken = |entries: &Entries| {
            entries.mapping.is_some() || entries.links.iter().any(|link| link.is_announced())
        };
        self.imports
            .with_table(|table| table.filters.get(filter).is_some_and(is_taken))
            == Some(true)
    }

    /// Visits the subject filters of the account's mappings and service exports, and of the imports that carry its messages.
    /// Also visits the subjects that the importers of its streams subscribe to.
    pub(crate) fn visit_table_filters(&self, visit: &mut dyn FnMut(&[u8])) {
        let Some(table) = self.imports.table() else { return };
        table.filters.for_each(&mut |filter, _| visit(filter));
        for link in &table.importers {
            link.visit_announced_subjects(visit);
        }
    }

    fn is_table_current(&self) -> bool {
        let config = self.config();
        let is_current =
            |table: &Table| Arc::ptr_eq(&table.config, &config) || is_same_sharing(&table.config, &config);
        self.imports
            .with_table(is_current)
            .unwrap_or_else(|| !has_entries(&config))
    }

    fn install(&self, table: Option<Table>) {
        let mut links = table
            .iter()
            .flat_map(|table| table.imports.iter().flatten().chain(&table.importers));
        // A response can have its own reply subject, so both the importer and the exporter of a service subscribe to responses.
        if links.any(|link| link.config.kind == ShareKind::Service) {
            self.take_responses();
        }
        self.interest.feeds.imports.replace(table.as_ref());
        self.imports.table.store(table.map(Arc::new));
        self.imports.is_used.store(true, Ordering::Release);
        self.interest.invalidate_routes();
    }
}

impl Accounts {
    /// Sets the cluster's name, which selects the cluster-specific destinations of mappings. Must be called before
    /// [`configure`](Self::configure).
    pub fn set_cluster_name(&self, name: &str) {
        name.clone_into(&mut self.imports.cluster_name.lock());
    }

    /// Signals each change to the mappings, exports or imports.
    pub fn table_changes(&self) -> watch::Receiver<()> {
        self.imports.changes.subscribe()
    }

    /// Recompiles every account's table of mappings, imports and exports, and installs the tables that have changed.
    pub(crate) fn compile_tables(&self, configs: &[AccountConfig]) {
        let cluster = self.imports.cluster_name.lock();
        let accounts = self.all();
        if accounts.iter().all(|account| account.is_table_current()) {
            return;
        }
        // Resolve all imports first, because an exporter's table lists its importers.
        let directory: Directory<'_> = configs.iter().map(|config| (&*config.name, config)).collect();
        let imports: Vec<_> = accounts
            .iter()
            .map(|account| self.link(account, &directory))
            .collect();
        let mut importers = HashMap::<AccountId, Vec<Arc<Link>>>::new();
        for link in imports.iter().flatten().flatten() {
            importers
                .entry(link.exporter.id)
                .or_default()
                .push(Arc::clone(link));
        }
        // Installing a table invalidates the account's cached routes, so unchanged tables are kept.
        for (account, imports) in accounts.iter().zip(imports) {
            let config = account.config();
            let importers = importers.remove(&account.id).unwrap_or_default();
            let is_same = |table: &Table| table.is_compiled_from(&config, &imports, &importers);
            if !account
                .imports
                .with_table(is_same)
                .unwrap_or_else(|| !has_entries(&config))
            {
                account
                    .install(has_entries(&config).then(|| Table::new(config, &cluster, imports, importers)));
            }
        }
        self.imports.changes.send_replace(());
    }

    /// Compiles an account's imports. An unchanged import keeps its `Link`, and so its traffic counters.
    fn link(&self, account: &Arc<Account>, directory: &Directory<'_>) -> Vec<Import> {
        let config = account.config();
        let table = account.imports.table();
        let before = table
            .iter()
            .flat_map(|table| table.config.imports.iter().zip(&table.imports));
        let before: HashMap<&ImportConfig, &Import> = before.rev().collect();
        let mut imports = Vec::with_capacity(config.imports.len());
        for (import, terms) in config.imports.iter().zip(import::resolve(&config, directory)) {
            imports.push(match (terms, before.get(import)) {
                (Ok(terms), Some(Ok(link))) if link.terms == terms => Ok(Arc::clone(link)),
                (Ok(terms), _) => Ok(Arc::new(Link {
                    importer: Arc::clone(account),
                    exporter: self.get_or_create(&import.account),
                    config: import.clone(),
                    terms,
                    messages: AtomicU64::new(0),
                    bytes: AtomicU64::new(0),
                    dropped: AtomicU64::new(0),
                })),
                (Err(error), before) => {
                    if before.is_none_or(|before| before.is_ok()) {
                        tracing::warn!(
                            account = account.name,
                            "the import of {:?} from {:?} is inactive: {error}",
                            import.subject,
                            import.account
                        );
                    }
                    Err(error)
                }
            });
        }
        imports
    }
}
