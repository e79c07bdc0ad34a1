//! Adds subject mappings, exports and imports to the message flow graph. The graph stops at the account's boundary.

use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_core::config::{ExportConfig, MappingConfig, MappingDestination, ShareKind};
use mainstem_core::imports::{ImportStatus, Mapped, MappedShare};
use mainstem_core::subject;

use super::graph::{Graph, Link, flow_node};
use crate::Service;
use crate::message_ops::lossy_text;
use crate::model::messages::{FlowKind, FlowNode, Sharing, SharingEntry};

const MAX_ENTRIES: usize = 2000;

impl Service {
    /// Lists the account's mappings, exports and imports whose subjects the actor may use.
    pub fn sharing(&self, actor: &Actor) -> Sharing {
        let account = actor.account();
        let config = account.config();
        let importers = account.importers();
        let mappings = config.mappings.iter().map(mapping_entry);
        let exports = config
            .exports
            .iter()
            .map(|export| export_entry(actor, export, &importers));
        let imports = account.imports();
        let principal = actor.principal();
        let mut visible = mappings
            .chain(exports)
            .chain(imports.iter().map(import_entry))
            .filter(|entry| {
                let filter = entry.subject.as_bytes();
                principal.may_receive(filter) || principal.may_publish(filter)
            });
        Sharing {
            items: visible.by_ref().take(MAX_ENTRIES).collect(),
            omitted: visible.count(),
        }
    }
}

/// Adds the mapping of `subject`, if any, to the flow graph. Returns each resulting subject with the edge that leads to it.
pub(super) fn add_mapping(
    graph: &mut Graph,
    actor: &Actor,
    link: Link,
    subject: Vec<u8>,
) -> Vec<(Link, Vec<u8>)> {
    // Do not follow or reveal the mapping of a subject that the caller may not read.
    if !actor.principal().may_receive(&subject) {
        return vec![(link, subject)];
    }
    let Some((source, outcomes)) = actor.account().mapping_outcomes(&subject) else {
        return vec![(link, subject)];
    };
    let name = lossy_text(&subject);
    let node = FlowNode {
        detail: Some(format!("matches {source}")),
        ..flow_node(FlowKind::Mapping, &name, &name)
    };
    let Some(id) = graph.add(link, node) else {
        return Vec::new();
    };
    let mut results = Vec::new();
    for MappedShare { percent, mapped } in outcomes {
        let share = format!("{percent}%");
        let link = Link::new(&id, (percent < 100).then_some(share.as_str()));
        match mapped {
            Mapped::Same => results.push((link, subject.clone())),
            Mapped::To(mapped) => results.push((link, mapped)),
            Mapped::Dropped => graph.warn(format!(
                "the mapping of {source:?} drops {share} of these messages"
            )),
            Mapped::Refused => graph.warn(format!(
                "the mapping of {source:?} refuses {share} of these messages"
            )),
        }
    }
    results
}

/// Adds the exports and imports that match `subject` to the flow graph, as children of the graph node `parent`.
pub(super) fn add_imports(graph: &mut Graph, actor: &Actor, parent: &str, subject: &[u8]) {
    let account = actor.account();
    let covers = |filter: &str| subject::matches(subject, filter.as_bytes());
    for (index, status) in account.imports().iter().enumerate() {
        if !covers(&status.local_subject) {
            continue;
        }
        let import = &status.config;
        let (kind, label) = match import.kind {
            ShareKind::Stream => (FlowKind::StreamImport, "also arrives from"),
            ShareKind::Service => (FlowKind::ServiceImport, &*status.local_subject),
        };
        let node = FlowNode {
            detail: Some(format!("account {}", import.account)),
            inactive: status.error.as_ref().map(ToString::to_string),
            ..flow_node(kind, &index.to_string(), &import.subject)
        };
        graph.add(Link::new(parent, Some(label)), node);
    }
    let importers = account.importers();
    for export in account.config().exports.iter().filter(|one| covers(&one.subject)) {
        // Give the export a separate graph node for each subject, because each subject may have different importers.
        let key = format!("{parent} {}", export.subject);
        let is_stream = export.kind == ShareKind::Stream;
        let node = FlowNode {
            detail: Some(audience(export).to_owned()),
            ..flow_node(export_kind(export), &key, &export.subject)
        };
        let link = Link::new(parent, (!is_stream).then_some("also arrives from"));
        let Some(id) = graph.add(link, node) else {
            continue;
        };
        if !may_see_importers(actor, export) {
            graph.warn("the importers of a private export are shown only to administrators".to_owned());
            continue;
        }
        for status in importers_of(export, &importers).filter(|status| covers(&status.config.subject)) {
            let node = flow_node(FlowKind::Account, &status.importer, &status.importer);
            graph.add(Link::new(&id, Some(&status.config.subject)), node);
        }
    }
}

fn may_see_importers(actor: &Actor, export: &ExportConfig) -> bool {
    export.accounts.is_none() || actor.role() >= Role::Administrator
}

fn importers_of<'a>(
    export: &'a ExportConfig,
    importers: &'a [ImportStatus],
) -> impl Iterator<Item = &'a ImportStatus> {
    importers.iter().filter(|status| {
        let import = &status.config;
        import.kind == export.kind && subject::is_subset(import.subject.as_bytes(), export.subject.as_bytes())
    })
}

fn export_kind(export: &ExportConfig) -> FlowKind {
    match export.kind {
        ShareKind::Stream => FlowKind::StreamExport,
        ShareKind::Service => FlowKind::ServiceExport,
    }
}

fn audience(export: &ExportConfig) -> &'static str {
    if export.accounts.is_some() {
        "private"
    } else {
        "public"
    }
}

fn mapping_entry(mapping: &MappingConfig) -> SharingEntry {
    let describe = |destination: &MappingDestination| {
        let MappingDestination {
            subject,
            weight,
            cluster,
        } = destination;
        match cluster {
            Some(cluster) => format!("{subject} ({weight}% in cluster {cluster})"),
            None if *weight < 100 => format!("{subject} ({weight}%)"),
            None => subject.clone(),
        }
    };
    SharingEntry {
        kind: FlowKind::Mapping,
        subject: mapping.source.clone(),
        targets: mapping.destinations.iter().map(describe).collect(),
        ..SharingEntry::default()
    }
}

fn export_entry(actor: &Actor, export: &ExportConfig, importers: &[ImportStatus]) -> SharingEntry {
    let accounts = may_see_importers(actor, export).then(|| {
        let mut names: Vec<String> = importers_of(export, importers)
            .map(|status| status.importer.clone())
            .collect();
        names.sort_unstable();
        names.dedup();
        names
    });
    SharingEntry {
        kind: export_kind(export),
        subject: export.subject.clone(),
        accounts,
        is_private: export.accounts.is_some(),
        ..SharingEntry::default()
    }
}

fn import_entry(status: &ImportStatus) -> SharingEntry {
    let import = &status.config;
    SharingEntry {
        kind: match import.kind {
            ShareKind::Stream => FlowKind::StreamImport,
            ShareKind::Service => FlowKind::ServiceImport,
        },
        subject: status.local_subject.clone(),
        targets: vec![import.subject.clone()],
        accounts: Some(vec![import.account.clone()]),
        is_private: false,
        inactive: status.error.as_ref().map(ToString::to_string),
    }
}
