//! Restrictions on an account that uses another account's JetStream API through an import, however broad the export is.

use mainstem_core::auth::Principal;
use mainstem_core::subject::collide;
use mainstem_streams::config::StreamConfig;

use super::guard::{is_managed, parse_op};
use super::json::{self, request::ConsumerCreate};
use super::subject::{Op, is_admin_route};

/// Subjects that a stream created by an importing account must not capture: subjects that are shared only if an export names them
/// explicitly, and responses to other importers.
const PRIVATE_FILTERS: [&[u8]; 4] = [b"$QUEUE.>", b"$EXCHANGE.>", b"$SYS.>", b"_R_.>"];

/// Whether an importer's request may proceed to the checks that apply to every restricted user.
pub(super) fn permits(principal: &Principal, subject: &[u8], payload: &[u8]) -> bool {
    if is_admin_route(subject) {
        return false;
    }
    // A request that does not parse is let through, so that the API reports the error.
    match parse_op(subject) {
        Some(op) if op.stream().is_some_and(is_managed) => false,
        Some(Op::Transfer(_) | Op::MetaStepDown | Op::ServerRemove | Op::Nodes(_)) => false,
        Some(Op::ConsumerCreate(_)) => json::parse_body::<ConsumerCreate>(payload, false)
            .ok()
            .map(|request| mainstem_streams::config::ConsumerConfig::from(request.config))
            .is_none_or(|config| {
                !config.is_push() || may_deliver_to(principal, config.deliver_subject.as_bytes())
            }),
        Some(Op::StreamCreate { .. } | Op::StreamUpdate { .. }) => {
            let is_private = |subject: &str| {
                PRIVATE_FILTERS
                    .iter()
                    .any(|filter| collide(subject.as_bytes(), filter))
            };
            json::parse_body::<json::stream::StreamConfig>(payload, false)
                .ok()
                .map(StreamConfig::from)
                .is_none_or(|config| !config.subjects.iter().any(|subject| is_private(subject)))
        }
        _ => true,
    }
}

/// Whether the principal may own a push consumer with this deliver subject. An importer must import it as a stream.
pub(super) fn may_deliver_to(principal: &Principal, subject: &[u8]) -> bool {
    principal.may_reply_to(subject)
        && principal.importing_account().is_none_or(|name| {
            let hops = principal.account().stream_hops(subject);
            hops.iter().any(|hop| hop.account.name == name)
        })
}
