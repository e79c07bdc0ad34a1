//! Message tracing (`nats trace`). Each node that a message with the header `Nats-Trace-Dest` reaches publishes a report to that
//! subject. With `Nats-Trace-Only`, the reports are published but the message is not delivered.
//!
//! Deliberate differences from nats-server:
//! - A report shows that a stream captures the message, but not whether the stream refuses it or lacks interest.
//! - A remote node selects a queue group member separately for its report, so it may name a different member than the one that
//!   receives the message.
//! - A report ends at its account's border: it shows no imports.
//! - Stored messages keep their `Nats-Trace-Dest` header. Only clients' publishes are traced.

mod event;
mod hop;
mod request;

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::{Conn, MessageTracer, Publisher};
use wire_nats::{Publish, encode};

use crate::connection::Connection;
use crate::ops;
use crate::quote::quote;
use event::{ConnectionKind, Report};
use request::TraceRequest;

pub(crate) use hop::on_hop_request;
pub(crate) use request::may_request_trace;

/// Publishes a message with tracing. Returns false if it is not traced, and the caller must publish it normally.
#[cold]
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    publisher: &mut Publisher<'_>,
    message: Publish<'_>,
) -> bool {
    let Some(request) = TraceRequest::parse(&message.body[..message.header_len]) else {
        return false;
    };
    // A trace-only message is never delivered, even if it cannot be traced.
    let is_trace_only = request.is_trace_only;
    if let Some(problem) = request.untraceable_reason() {
        tracing::error!("{} - {problem}", connection.label(conn));
        return is_trace_only;
    }
    let dest = request.dest.as_bytes();
    // Refuse `$JS.` destinations: the broker publishes the report itself, so the JetStream API would not check it against this
    // user's permissions.
    let may_report = conn.may_publish(dest) && !dest.starts_with(b"$JS.");
    if !may_report || ops::publish::is_reserved(dest) {
        publisher.end_run();
        ops::publish::report_forbidden_subject(connection, conn, dest);
        return true;
    }
    let front = &connection.local.front;
    let Some(account) = front.node.accounts.get(conn.account()) else {
        return is_trace_only;
    };
    let (name, verbose) = {
        let options = &connection.session.borrow().options;
        (options.name.clone(), options.verbose)
    };
    let report = Arc::new(Report::new(
        front,
        &account,
        request,
        message.subject,
        message.body.len(),
    ));
    report.record_ingress(ConnectionKind::Client, conn.id(), name);
    let observer = Arc::clone(&report) as Arc<dyn MessageTracer>;
    let Publish {
        subject,
        reply,
        header_len,
        body,
        ..
    } = message;
    match publisher.publish_traced(subject, reply, header_len, body, &observer) {
        Ok(()) => {
            hop::request_peer_reports(&report, conn.id());
            if verbose {
                let worker = &connection.local.worker;
                worker.enqueue(conn, |out| out.extend_from_slice(encode::OK));
            }
        }
        Err(_) => {
            let subject = report.subject();
            report.record_ingress_error(format!("Permissions Violation for Publish to {}", quote(subject)));
            ops::publish::report_forbidden_subject(connection, conn, subject);
        }
    }
    true
}
