//! Metrics of the accounts' mappings and imports.

use std::sync::Arc;

use mainstem_core::Node;
use mainstem_core::config::ShareKind;
use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, MetricSource};

pub(super) struct ImportMetrics(pub(super) Arc<Node>);

impl MetricSource for ImportMetrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        Box::pin(async {
            let mut messages = Family::counter(
                "mainstem_import_messages_total",
                "Messages and requests that crossed an import on this node.",
            );
            let mut bytes = Family::counter(
                "mainstem_import_bytes_total",
                "Bytes of the messages and requests that crossed an import on this node.",
            );
            let mut inactive = Family::gauge(
                "mainstem_account_inactive_imports",
                "Imports that are invalid, or that no export grants.",
            );
            let mut pending = Family::gauge(
                "mainstem_account_pending_replies",
                "Requests to imported services that await a response on this node.",
            );
            let mut dropped = Family::counter(
                "mainstem_account_dropped_messages_total",
                "Messages that an account's mappings, imports and leaf links dropped.",
            );
            for account in self.0.accounts.all().iter() {
                let name = ("account", account.name.as_str());
                for (reason, count) in account.drops() {
                    dropped.add(&[name, ("reason", reason.name())], count);
                }
                let imports = account.imports();
                // An exporting account can have pending replies too, if its responses carry reply subjects.
                let pending_count = account.pending_replies();
                if imports.is_empty() && pending_count == 0 {
                    continue;
                }
                let mut inactive_count = imports.len() as u64;
                for import in imports.iter().filter(|import| import.error.is_none()) {
                    inactive_count -= 1;
                    // Label each import with a subject that is unique among the account's imports from the same exporter.
                    let (kind, subject) = match import.config.kind {
                        ShareKind::Stream => ("stream", &import.config.subject),
                        ShareKind::Service => ("service", &import.local_subject),
                    };
                    let exporter = ("exporter", import.config.account.as_str());
                    let labels = [name, exporter, ("kind", kind), ("subject", subject.as_str())];
                    messages.add(&labels, import.messages);
                    bytes.add(&labels, import.bytes);
                }
                inactive.add(&[name], inactive_count);
                pending.add(&[name], pending_count as u64);
            }
            vec![messages, bytes, inactive, pending, dropped]
        })
    }
}
