//! The taps (internal subscriptions) that capture `$SYS` requests from clients.
//!
//! Queries about servers have a shared tap, which nodes of every version have. All other requests are captured only on the
//! requester's node, which knows the user and its permissions, and are [relayed](super::relay) from there.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use mainstem_auth::owner_name;
use mainstem_core::account::Account;
use mainstem_core::{ImportContext, Run, Source, Tap};

use super::queues::RequestQueues;
use super::request::{
    ACCOUNT_PREFIX, ACCOUNT_QUERIES, CONTROLS, PING, Request, SERVER_PREFIX, SERVER_QUERIES, ServerQuery,
    Service, USER_INFO, account_token,
};
use super::user_info::Caller;
use super::{Context, relay};

/// Maximum size of the options in a request from outside the system account.
pub(super) const MAX_TENANT_BODY_BYTES: usize = 16 << 10;
/// The start of the reply subjects that a service import creates. Clients cannot use it.
const IMPORTED_REPLY_PREFIX: &[u8] = b"_R_.";

const OWN_CONNECTIONS: &str = "$SYS.REQ.ACCOUNT.PING.CONNZ";
const SERVER_CONNECTIONS: &str = "$SYS.REQ.SERVER.PING.CONNZ";
const OWN_STATS: &str = "$SYS.REQ.ACCOUNT.PING.STATZ";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// Queries about servers, in the system account.
    Servers,
    /// All requests in the system account other than queries about servers.
    System,
    /// Requests that an account other than the system account makes about itself.
    Tenant,
}

struct RequestTap {
    queues: Arc<RequestQueues>,
    account: Weak<Account>,
    scope: Scope,
}

pub(super) fn install(context: &Context, queues: &Arc<RequestQueues>) {
    let system = &context.account;
    let mut queries = vec![format!("{SERVER_PREFIX}{PING}")];
    for (name, query) in SERVER_QUERIES {
        if !matches!(query, ServerQuery::Monitoring(path) if context.handler(path).is_none()) {
            queries.extend([PING, &context.front.server_id].map(|to| format!("{SERVER_PREFIX}{to}.{name}")));
        }
    }
    add(queues, system, Scope::Servers, &queries);
    let mut others = vec![USER_INFO.to_owned()];
    others.extend(
        CONTROLS
            .iter()
            .map(|(name, _)| format!("{SERVER_PREFIX}*.{name}")),
    );
    others.extend(
        ACCOUNT_QUERIES
            .iter()
            .map(|(name, _)| format!("{ACCOUNT_PREFIX}*.{name}")),
    );
    add(queues, system, Scope::System, &others);
    relay::install(context, queues);

    let system = system.id;
    let queues = Arc::clone(queues);
    context.front.node.accounts.on_create(move |account| {
        if account.id != system {
            let filters = [USER_INFO, OWN_CONNECTIONS, SERVER_CONNECTIONS, OWN_STATS];
            add(&queues, account, Scope::Tenant, &filters);
        }
    });
}

fn add(queues: &Arc<RequestQueues>, account: &Arc<Account>, scope: Scope, filters: &[impl AsRef<str>]) {
    let tap: Arc<dyn Tap> = Arc::new(RequestTap {
        queues: Arc::clone(queues),
        account: Arc::downgrade(account),
        scope,
    });
    for filter in filters {
        account.add_tap(filter.as_ref().as_bytes(), Arc::clone(&tap));
    }
}

impl RequestTap {
    /// Rewrites the subject of a request about the requester's own account, so that it names the account explicitly.
    fn system_subject(&self, account: &Account, subject: &str, is_from_client: bool) -> String {
        let own = |query| format!("{ACCOUNT_PREFIX}{}.{query}", account_token(&account.name));
        match (self.scope, subject) {
            (Scope::System, OWN_CONNECTIONS) if is_from_client => own("CONNZ"),
            (Scope::Tenant, OWN_CONNECTIONS | SERVER_CONNECTIONS) => own("CONNZ"),
            (Scope::Tenant, OWN_STATS) => own("STATZ"),
            _ => subject.to_owned(),
        }
    }
}

impl Tap for RequestTap {
    fn take(&self, source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        let (Some(account), Ok(subject)) = (self.account.upgrade(), str::from_utf8(run.subject)) else {
            return;
        };
        // Ignore the connection if the request came through an import, because it then belongs to another account.
        let conn = front_common::local_conn(source.conn)
            .filter(|conn| source.node == 0 && conn.account() == account.id);
        let subject = self.system_subject(&account, subject, conn.is_some());
        let owner = conn.as_ref().and_then(|conn| conn.owner());
        for entry in run.entries.iter().filter(|entry| !run.reply(entry).is_empty()) {
            let reply = run.reply(entry);
            let body = &run.body(entry)[entry.header_len as usize..];
            let is_from_tenant = self.scope == Scope::Tenant || reply.starts_with(IMPORTED_REPLY_PREFIX);
            let fits = !is_from_tenant || body.len() <= MAX_TENANT_BODY_BYTES;
            let caller = conn.as_deref().filter(|_| subject == USER_INFO);
            self.queues.push(Request {
                subject: subject.clone(),
                account: account.name.clone(),
                is_from_tenant,
                user: owner.as_deref().map(owner_name).unwrap_or_default().into_owned(),
                reply: Bytes::copy_from_slice(reply),
                body: fits.then(|| Bytes::copy_from_slice(body)),
                needs_relay: self.scope != Scope::Servers,
                caller: caller.map(Caller::new).map(Box::new),
            });
        }
    }

    fn is_shared(&self) -> bool {
        self.scope == Scope::Servers
    }

    fn responds(&self, run: &Run<'_>) -> bool {
        match str::from_utf8(run.subject).ok().and_then(Service::parse) {
            Some(Service::Control(server, _)) => {
                (self.account.upgrade()).is_some_and(|system| relay::is_known(&system, server))
            }
            service => service.is_some(),
        }
    }

    fn sends_replies(&self) -> bool {
        true
    }
}
