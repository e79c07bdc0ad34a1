//! Makes an exporter's leaf links follow the subscriptions of the accounts that import its streams.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::import::Link;
use super::table::Table;
use crate::config::ShareKind;
use crate::subject;

/// An account's active stream imports.
#[derive(Default)]
pub(crate) struct ImportedStreams(ArcSwap<Vec<Arc<Link>>>);

impl ImportedStreams {
    /// Replaces the imports with those of the account's new table.
    pub(super) fn replace(&self, table: Option<&Table>) {
        let imports = table.iter().flat_map(|table| table.imports.iter().flatten());
        let streams = imports.filter(|link| link.config.kind == ShareKind::Stream);
        self.0.store(Arc::new(streams.cloned().collect()));
        // An exporter whose table was installed first has not been notified of the subscriptions made since.
        for link in self.0.load().iter() {
            link.exporter.interest.feeds.all_changed();
        }
    }

    /// Notifies the exporters' leaf links that the importer's interest in `filter` has changed.
    pub(crate) fn notify_exporters(&self, filter: &[u8]) {
        let mut buffer = Vec::new();
        for link in self.0.load().iter().filter(|link| link.exporter.has_links()) {
            if let Some(subject) = link.announced_subject(filter, &mut buffer) {
                link.exporter.interest.feeds.mark(subject);
            }
        }
    }
}

impl Link {
    /// Whether leaf links announce the import's own filter. A stream import without wildcards is announced only while the
    /// importer has a receiver, because a remote push consumer would take it for its subscriber.
    pub(super) fn is_announced(&self) -> bool {
        let local = self.terms.local_filter.as_bytes();
        if self.config.kind == ShareKind::Service || !subject::is_literal(local) {
            return true;
        }
        let mut has_receiver = false;
        self.importer.interest.visit(local, |interest| {
            has_receiver |= interest.has_subscribers(local) || !interest.taps.is_empty();
        });
        has_receiver
    }

    /// Visits the exporter's subjects that leaf links announce for the importer's subscriptions.
    pub(super) fn visit_announced_subjects(&self, visit: &mut dyn FnMut(&[u8])) {
        if self.config.kind == ShareKind::Service || subject::is_literal(self.config.subject.as_bytes()) {
            return;
        }
        let mut buffer = Vec::new();
        self.importer.interest.visit_all(&mut |filter, _| {
            if let Some(subject) = self.announced_subject(filter, &mut buffer) {
                visit(subject);
            }
        });
    }
}
