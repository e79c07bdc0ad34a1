//! The permissions that apply to a push consumer: those of its owner, and of the members of its deliver group.

use std::sync::Arc;

use mainstem_auth::owner_name;
use mainstem_core::auth::Reader;
use mainstem_core::subject::is_inbox;
use mainstem_streams::config::{ConsumerConfig, StreamConfig};
use mainstem_streams::{ConsumerRef, Target};

use super::api::Request;
use super::guard::{self, ApiGuard};
use super::json::{self, request::ConsumerCreate};
use super::{JetStream, importer};

/// See [`StreamEvents::authorize_push`](mainstem_streams::StreamEvents::authorize_push). Delivery continues if the owner was
/// removed, so that users and keys can be rotated.
pub(super) fn authorize_push(
    jetstream: &JetStream,
    to: &Target,
    consumer: &ConsumerRef,
    config: &ConsumerConfig,
) -> Result<Vec<Reader>, String> {
    let account = || jetstream.account(&to.account);
    let access = &jetstream.front.access;
    if let Some(owner) = config.owner()
        && let Some(principal) = access.route_principal(owner, &account())
        && !importer::may_deliver_to(&principal, &to.subject)
    {
        return Err(format!(
            "its owner {:?} is denied the deliver subject",
            owner_name(owner)
        ));
    }
    let stream = consumer.stream().name();
    if config.deliver_group.is_empty() || !guard::can_lose_withheld_messages(stream, config) {
        return Ok(Vec::new());
    }
    let catalog = ApiGuard(Arc::downgrade(&jetstream.front));
    let members = account().restricted_members(&to.subject, config.deliver_group.as_bytes());
    let mut readers = Vec::new();
    for grant in &members {
        let member = access
            .owner_principal(grant, &account(), None)
            .ok_or_else(|| format!("group member {:?} is unknown on this node", owner_name(grant)))?;
        if !guard::may_share_consumer(&member, stream, config, &catalog) {
            return Err(format!(
                "group member {:?} is denied some of its messages, which would be lost",
                member.name()
            ));
        }
        readers.push(Reader::new(&member));
    }
    Ok(readers)
}

/// Whether the requesting user should be recorded as the owner of the consumer or stream.
pub(super) fn should_record(request: &Request) -> bool {
    if json::parse_body::<json::stream::StreamConfig>(&request.body, false)
        .is_ok_and(|config| StreamConfig::from(config).needs_owner())
    {
        return true;
    }
    let needs_owner = json::parse_body::<ConsumerCreate>(&request.body, false).is_ok_and(|create| {
        let config = ConsumerConfig::from(create.config);
        config.is_push() && !is_inbox(config.deliver_subject.as_bytes())
    });
    needs_owner && request.enabled
}
