//! Names the user in a pull that goes to another node, because only a replica knows the consumer well enough to authorize it.
//!
//! The header can only cause a refusal, so a client gains nothing by sending it.

use std::sync::Arc;

use mainstem_core::account::Account;
use mainstem_core::auth::Reach;
use mainstem_core::{Entry, Run, Source, Span, address};

use super::JetStream;
use super::guard::{self, ApiGuard};
use super::headers::{self, Builder};

const HEADER: &str = "Mainstem-Puller";

/// Whether all nodes know the header.
pub(super) fn is_supported(jetstream: &JetStream) -> bool {
    jetstream
        .streams()
        .is_some_and(|streams| streams.load_level().max(streams.cluster_level()) >= 4)
}

/// A copy of a run, with the user's name as the first header of each message.
pub(super) struct Attributed<'a> {
    original: Run<'a>,
    buffer: Vec<u8>,
    entries: Vec<Entry>,
}

impl<'a> Attributed<'a> {
    /// `None` unless a local user with subscribe deny rules pulls. Call it on the publisher's worker.
    pub(super) fn new(source: Source, run: &Run<'a>) -> Option<Self> {
        let parts = |entry: &Entry| run.body(entry).split_at(entry.header_len as usize);
        let is_pull = |entry| guard::pull_target(run.subject, parts(entry).1).is_some();
        if source.node != 0 || !run.subject.starts_with(b"$JS.") || !run.entries.iter().any(is_pull) {
            return None;
        }
        let principal = mainstem_front::local_conn(source.conn)?.restricted_principal()?;
        let user = principal
            .user()
            .filter(|_| principal.denies_any(b">", Reach::All))?;
        let mut prefix = format!("NATS/1.0\r\n{HEADER}: ").into_bytes();
        address::name_to_token(user.as_bytes(), &mut prefix);
        prefix.extend_from_slice(b"\r\n");
        let (mut buffer, mut entries) = (Vec::new(), Vec::new());
        for entry in run.entries {
            let ((block, payload), start) = (parts(entry), buffer.len());
            let lines = block
                .splitn(2, |&byte| byte == b'\n')
                .nth(1)
                .filter(|lines| lines.ends_with(b"\r\n\r\n"));
            buffer.extend_from_slice(&prefix);
            buffer.extend_from_slice(lines.unwrap_or(b"\r\n"));
            let header_len = (buffer.len() - start) as u32;
            buffer.extend_from_slice(payload);
            entries.push(Entry {
                reply: entry.reply,
                body: Span::new(start, buffer.len() - start),
                header_len,
            });
        }
        Some(Self {
            original: *run,
            buffer,
            entries,
        })
    }

    pub(super) fn run(&self) -> Run<'_> {
        Run {
            buffer: &self.buffer,
            entries: &self.entries,
            shared: None,
            ..self.original
        }
    }
}

/// Answers with status 403, and returns true, if the message is a pull that the user it names may not make.
pub(super) fn refuse(jetstream: &JetStream, account: &Arc<Account>, run: &Run<'_>, entry: &Entry) -> bool {
    let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
    if block.is_empty() {
        return false;
    }
    let (Some(token), Some(target)) = (
        headers::value(block, HEADER),
        guard::pull_target(run.subject, payload),
    ) else {
        return false;
    };
    let mut user = Vec::new();
    address::token_to_name(token, &mut user);
    let principal = jetstream
        .front
        .access
        .owner(&String::from_utf8_lossy(&user), account, None);
    let catalog = ApiGuard(Arc::downgrade(&jetstream.front));
    let is_refused = !principal.is_some_and(|principal| guard::may_pull(&principal, target, &catalog));
    if is_refused && !entry.reply.is_empty() {
        let status = Builder::status(403, "Permissions Violation").finish();
        jetstream.send(account, run.reply(entry), &status, b"");
    }
    is_refused
}
