//! Where a message goes, for those who ask (`nats trace`). A message with the header `Nats-Trace-Dest` has each node that it
//! comes to publish there what became of it; with `Nats-Trace-Only` it goes nowhere, and only that is told.
//!
//! Deliberate deviations:
//! - A stream tells that it captures the message, not whether it refuses it, nor that nobody is interested.
//! - Where a message is delivered, another node tells of a member of a queue group that may get it: it picks one anew.
//! - What is stored keeps its `Nats-Trace-Dest`: only what clients publish is traced.

mod event;
mod hop;
mod request;

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::{Conn, Publisher, Witness};
use wire_nats::{Publish, encode};

use crate::connection::Connection;
use crate::ops;
use crate::quote::quote;
use event::{Kind, Report};
use request::Request;

pub(crate) use hop::asked;
pub(crate) use request::is_wanted;

/// Publishes a message whose way somebody wants to know. False: it is one like all others.
#[cold]
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    publisher: &mut Publisher<'_>,
    message: Publish<'_>,
) -> bool {
    let Some(request) = Request::read(&message.body[..message.header_len]) else {
        return false;
    };
    // What was to go nowhere goes nowhere, also where nothing can be told of it.
    let is_done = request.is_rehearsal;
    if let Some(problem) = request.problem() {
        tracing::error!("{} - {problem}", connection.label(conn));
        return is_done;
    }
    let dest = request.dest.as_bytes();
    // The broker publishes the report, so the API would not check it against this user.
    let may_tell = conn.may_publish(dest) && !dest.starts_with(b"$JS.");
    if !may_tell || ops::publish::is_reserved(dest) {
        publisher.end_run();
        ops::publish::forbidden(connection, conn, dest);
        return true;
    }
    let front = &connection.local.front;
    let Some(account) = front.node.accounts.get(conn.account()) else {
        return is_done;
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
    report.arrived(Kind::Client, conn.id(), name);
    let witness = Arc::clone(&report) as Arc<dyn Witness>;
    let Publish {
        subject,
        reply,
        header_len,
        body,
        ..
    } = message;
    match publisher.publish_watched(subject, reply, header_len, body, &witness) {
        Ok(()) => {
            hop::ask_peers(&report, conn.id());
            if verbose {
                let worker = &connection.local.worker;
                worker.enqueue(conn, |out| out.extend_from_slice(encode::OK));
            }
        }
        Err(_) => {
            report.refused(format!("Permissions Violation for Publish to {}", quote(subject)));
            ops::publish::forbidden(connection, conn, subject);
        }
    }
    true
}
