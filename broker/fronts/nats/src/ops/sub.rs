//! SUB.

use std::rc::Rc;

use mainstem_core::auth::Principal;
use mainstem_core::limits::Limit;
use mainstem_core::{Conn, SubscribeError, Subscription, subject};
use wire_nats::encode;

use crate::connection::Connection;
use crate::quote::quote;
use crate::session::send_error;

/// Queue group name reserved for servers.
const SYSTEM_QUEUE: &[u8] = b"_sys_";

pub(crate) fn subscribe(
    connection: &Connection,
    conn: &Rc<Conn>,
    filter: &[u8],
    queue: Option<&[u8]>,
    sid: &[u8],
) {
    let (verbose, awaits_auth, account_limit) = {
        let session = connection.session.borrow();
        (
            session.options.verbose,
            session.awaits_auth,
            session.max_subscriptions(),
        )
    };
    if awaits_auth {
        return;
    }
    if !conn.may_subscribe(filter, queue) || queue == Some(SYSTEM_QUEUE) {
        return report_forbidden(connection, conn, filter, queue, sid);
    }
    let config = connection.local.front.config.load();
    if config.max_subject_tokens > 0 && subject::tokens(filter).count() > config.max_subject_tokens {
        Limit::NatsSubjectTokens.report("refused a subscription");
        let quoted = quote(filter);
        let text = format!("Permissions Violation for Subscription to {quoted}, too many tokens");
        return send_error(connection, conn, &text);
    }
    let count = conn.subscription_count();
    if count >= account_limit || (config.max_subscriptions > 0 && count >= config.max_subscriptions) {
        let detail = format!("{} - maximum subscriptions exceeded", connection.label(conn));
        match &connection.session.borrow().identity {
            Some(identity) if count >= account_limit => {
                Limit::AccountSubscriptionsPerConnection.report_in(&identity.account().name, detail);
            }
            _ => Limit::NatsSubscriptions.report(detail),
        }
        return send_error(connection, conn, "maximum subscriptions exceeded");
    }
    match connection.local.worker.subscribe(conn, filter, queue, sid) {
        Ok(()) => {
            if let Some(jetstream) = connection.local.front.jetstream() {
                jetstream.on_subscribe(conn.account(), filter);
            }
            if verbose {
                connection
                    .local
                    .worker
                    .enqueue(conn, |out| out.extend_from_slice(encode::OK));
            }
        }
        Err(SubscribeError::Forbidden) => report_forbidden(connection, conn, filter, queue, sid),
        Err(SubscribeError::BadSubject) => send_error(connection, conn, "Invalid Subject"),
        Err(SubscribeError::AccountLimit | SubscribeError::GroupLimit) => {
            send_error(connection, conn, "maximum subscriptions exceeded")
        }
    }
}

fn report_forbidden(
    connection: &Connection,
    conn: &Rc<Conn>,
    filter: &[u8],
    queue: Option<&[u8]>,
    sid: &[u8],
) {
    let filter = quote(filter);
    let label = connection.label(conn);
    let sid = String::from_utf8_lossy(sid);
    let text = match queue.map(quote) {
        None => {
            tracing::error!("{label} - Subscription Violation - Subject {filter}, SID {sid}");
            format!("Permissions Violation for Subscription to {filter}")
        }
        Some(queue) => {
            tracing::error!("{label} - Subscription Violation - Subject {filter}, Queue: {queue}, SID {sid}");
            format!("Permissions Violation for Subscription to {filter} using queue {queue}")
        }
    };
    send_error(connection, conn, &text);
}

/// Notifies the client that a reload removed one of its subscriptions.
fn notify_revoked(connection: &Connection, conn: &Rc<Conn>, subscription: &Subscription) {
    let filter = quote(subscription.filter());
    let sid = quote(subscription.id());
    let removed = match subscription.queue().map(quote) {
        None => format!("{filter} (sid {sid})"),
        Some(queue) => format!("{filter} using queue {queue} (sid {sid})"),
    };
    let label = connection.label(conn);
    tracing::info!("{label} - Removed sub {removed} - not authorized");
    let text = format!("Permissions Violation for Subscription to {removed}");
    send_error(connection, conn, &text);
}

/// Applies reloaded permissions to a connection. Each subscription that they forbid is removed, with an error to the client.
pub(crate) fn apply_permissions(connection: &Connection, conn: &Rc<Conn>, identity: &Principal) {
    connection.local.worker.set_principal(conn, identity);
    connection.schedule_expiry(conn);
    for subscription in conn.all_subscriptions() {
        if !identity.may_subscribe(subscription.filter(), subscription.queue()) {
            connection.local.worker.unsubscribe(&subscription);
            notify_revoked(connection, conn, &subscription);
        }
    }
}
