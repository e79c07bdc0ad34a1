//! Adds the user's grant to requests that are forwarded to another node, and authorizes pulls and gets on the node that serves
//! them.
//!
//! A client gains nothing by sending these headers: the broker's come first, and local requests use the connection's user.

use std::sync::Arc;

use mainstem_auth::{Access, owner_name};
use mainstem_core::account::Account;
use mainstem_core::auth::{Reader, WildcardScope};
use mainstem_core::{Entry, ImportContext, Run, Source, Span, address, subject};
use mainstem_streams::config::ConsumerConfig;
use mainstem_streams::{ConsumerRef, Target, timed};

use super::JetStream;
use super::guard::{self, ApiGuard};
use super::requester::Requester;
use super::subject::Op;
use super::{headers, status};

/// Names a user with subscribe deny rules. A node that does not know the user refuses the request.
const RESTRICTED_USER_HEADER: &str = "Mainstem-Puller";
/// Names any user.
const USER_HEADER: &str = timed::USER_HEADER;

/// The grant of the user who sent a request, or empty if unknown. Must be called on the publisher's worker.
pub(super) fn requesting_user(source: Source, import: Option<&ImportContext<'_>>, block: &[u8]) -> Box<str> {
    if let Some(import) = import {
        return import.principal.owner().unwrap_or_default().into();
    }
    if source.node == 0
        && let Some(conn) = front_common::local_conn(source.conn)
    {
        return conn.owner().unwrap_or_default();
    }
    let mut user = Vec::new();
    if let Some(token) = headers::value(block, USER_HEADER) {
        address::token_to_name(token, &mut user);
    }
    String::from_utf8_lossy(&user).into()
}

/// The read permissions of the user who sent a request. Must be called on the publisher's worker.
pub(super) fn read_permissions(
    jetstream: &JetStream,
    account: &Arc<Account>,
    source: Source,
    import: Option<&ImportContext<'_>>,
    block: &[u8],
) -> Reader {
    if let Some(import) = import {
        return Reader::new(import.principal);
    }
    if source.node == 0 && source.conn != 0 {
        let Some(conn) = front_common::local_conn(source.conn) else {
            return Reader::unknown("(disconnected)", account);
        };
        return conn
            .restricted_principal()
            .as_ref()
            .map(Reader::new)
            .unwrap_or_default();
    }
    restricted_user(block).map_or_else(Reader::default, |user| named_reader(jetstream, account, &user))
}

/// The read permissions of a user who, according to the forwarding node, has deny rules.
pub(super) fn named_reader(jetstream: &JetStream, account: &Arc<Account>, user: &str) -> Reader {
    match jetstream.front.access.owner_principal(user, account, None) {
        Some(principal) => Reader::new(&principal),
        None => Reader::unknown(user, account),
    }
}

fn restricted_user(block: &[u8]) -> Option<String> {
    let mut user = Vec::new();
    address::token_to_name(headers::value(block, RESTRICTED_USER_HEADER)?, &mut user);
    Some(String::from_utf8_lossy(&user).into())
}

/// Starts a header block in which each of `names` has the user as its value.
fn user_header_block(user: &str, names: impl IntoIterator<Item = &'static str>) -> Vec<u8> {
    let mut block = b"NATS/1.0\r\n".to_vec();
    for name in names {
        block.extend_from_slice(name.as_bytes());
        block.extend_from_slice(b": ");
        address::name_to_token(user.as_bytes(), &mut block);
        block.extend_from_slice(b"\r\n");
    }
    block
}

/// The headers of a request that a former leader forwards.
pub(super) fn forwarding_headers(requester: &[u8]) -> Vec<u8> {
    match Requester::unpack(requester) {
        Ok(Requester { user, .. }) if !user.is_empty() => {
            [&user_header_block(user, [USER_HEADER])[..], b"\r\n"].concat()
        }
        _ => Vec::new(),
    }
}

/// A copy of a run, with the user's name as the first header of each message.
pub(super) struct AttributedRun<'a> {
    original: Run<'a>,
    buffer: Vec<u8>,
    entries: Vec<Entry>,
}

impl<'a> AttributedRun<'a> {
    /// Returns `None` unless a local user pulls, schedules, configures a consumer or stream, or reads under deny rules. Must be
    /// called on the publisher's worker.
    pub(super) fn new(
        access: &Access,
        source: Source,
        import: Option<&ImportContext<'_>>,
        run: &Run<'a>,
    ) -> Option<Self> {
        let parts = |entry: &Entry| run.body(entry).split_at(entry.header_len as usize);
        let is_pull = |entry| guard::pull_target(run.subject, parts(entry).1).is_some();
        let is_schedule = |entry: &Entry| headers::value(parts(entry).0, timed::SCHEDULE_HEADER).is_some();
        let is_request = run.subject.starts_with(b"$JS.");
        let needs_user = || {
            if is_request {
                run.entries.iter().any(is_pull) || guard::records_owner(run.subject)
            } else {
                run.entries.iter().any(is_schedule)
            }
        };
        let is_read = is_request && guard::parse_op(run.subject).is_some_and(guard::needs_reader);
        let importer = import.map(|import| import.principal);
        let is_listing = || {
            matches!(
                guard::parse_op(run.subject),
                Some(Op::StreamNames | Op::StreamList)
            )
        };
        if source.node != 0 || !(is_read || needs_user() || (importer.is_some() && is_listing())) {
            return None;
        }
        let (owner, has_deny_rules): (Box<str>, _) = match importer {
            Some(importer) => (importer.owner()?.into(), false),
            None => {
                let conn = front_common::local_conn(source.conn)?;
                let principal = conn.restricted_principal();
                let has_deny_rules =
                    principal.is_some_and(|principal| principal.denies_any(b">", WildcardScope::All));
                (conn.owner()?, has_deny_rules)
            }
        };
        let names = [
            (has_deny_rules && is_request).then_some(RESTRICTED_USER_HEADER),
            (!is_read).then_some(USER_HEADER),
        ];
        if names == [None, None] {
            return None;
        }
        // A scheduled message stores its publisher as a route does.
        let owner = if is_request {
            owner
        } else {
            access.to_route_grant(&owner).into()
        };
        let prefix = user_header_block(&owner, names.into_iter().flatten());
        let mut buffer = Vec::new();
        let mut entries = Vec::new();
        for entry in run.entries {
            let (block, payload) = parts(entry);
            let start = buffer.len();
            let lines = block
                .splitn(2, |&byte| byte == b'\n')
                .nth(1)
                .filter(|lines| lines.ends_with(b"\r\n\r\n"));
            if is_request || is_schedule(entry) {
                buffer.extend_from_slice(&prefix);
                buffer.extend_from_slice(lines.unwrap_or(b"\r\n"));
            } else {
                buffer.extend_from_slice(block);
            }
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

/// If the message is a pull that the user named in its headers may not make, sends status 403 and returns true.
pub(super) fn refuse_if_denied(
    jetstream: &JetStream,
    account: &Arc<Account>,
    run: &Run<'_>,
    entry: &Entry,
) -> bool {
    let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
    if block.is_empty() {
        return false;
    }
    let (Some(user), Some(target)) = (restricted_user(block), guard::pull_target(run.subject, payload))
    else {
        return false;
    };
    let principal = jetstream.front.access.owner_principal(&user, account, None);
    let catalog = ApiGuard(Arc::downgrade(&jetstream.front));
    let is_refused = !principal.is_some_and(|principal| guard::may_pull(&principal, target, &catalog));
    if is_refused && !entry.reply.is_empty() {
        send_refusal(jetstream, account, &user, run.reply(entry));
    }
    is_refused
}

/// See [`StreamEvents::authorize_pull`](mainstem_streams::StreamEvents::authorize_pull). Frontends authorize their internal
/// inboxes themselves.
pub(super) fn authorize(
    jetstream: &JetStream,
    to: &Target,
    consumer: &ConsumerRef,
    config: &ConsumerConfig,
    requester: &[u8],
) -> Option<Reader> {
    let user = Requester::unpack(requester).map_or("", |requester| requester.user);
    if user.is_empty() || subject::is_internal(&to.subject) {
        return Some(Reader::default());
    }
    let account = jetstream.account(&to.account);
    let Some(principal) = jetstream.front.access.owner_principal(user, &account, None) else {
        send_refusal(jetstream, &account, user, &to.subject);
        return None;
    };
    if !principal.is_restricted() {
        return Some(Reader::default());
    }
    if !principal.may_reply_to(&to.subject) {
        return None;
    }
    let catalog = ApiGuard(Arc::downgrade(&jetstream.front));
    let stream = consumer.stream().name();
    if !guard::may_keep_pulling(&principal, stream, config, &catalog) {
        send_refusal(jetstream, &account, user, &to.subject);
        return None;
    }
    // If the consumer redelivers indefinitely, no read check is needed here: the core withholds a denied message, and the
    // consumer redelivers it.
    Some(if guard::can_lose_withheld_messages(stream, config) {
        Reader::new(&principal)
    } else {
        Reader::default()
    })
}

fn send_refusal(jetstream: &JetStream, account: &Arc<Account>, grant: &str, reply: &[u8]) {
    let user = owner_name(grant);
    tracing::warn!(
        account = account.name,
        "refused a pull: user {user:?} is unknown or lacks permission"
    );
    jetstream.send(account, reply, &status::denied(), b"");
}
