//! Authorizes a restricted user's JetStream API requests, beyond the permission to publish to the request's subject.
//!
//! On an ordinary stream, permission for the API subject is enough, as in nats-server, unless a subscribe deny rule covers the
//! messages. A queue needs the same permissions as in AMQP and STOMP, and internal streams need full access.
//!
//! The guard sees only a stream's configuration, and refuses requests early. A stream can also hold other subjects, so a
//! [`Reader`](mainstem_core::auth::Reader) checks each message again on the node that reads it.

use std::sync::{Arc, Weak};

use mainstem_core::auth::{Guard, Principal, WildcardScope};
use mainstem_core::reserved;
use mainstem_core::subject::{is_reserved, tokens};
use mainstem_routing::permissions::{may_read, may_transform, stored_subjects};
use mainstem_routing::sources;
use mainstem_streams::Streams;
use mainstem_streams::config::{AckPolicy, ConsumerConfig, Retention, StreamConfig, StreamSource};

use super::ack::{self, AckSubject};
use super::json::request::{ConsumerCreate, MessageGet};
use super::subject::{Op, PREFIX};
use super::{backup, importer, is_domain_api_subject, json, tap};
use crate::FrontContext;

/// Authorizes restricted users' requests to the JetStream API.
pub struct ApiGuard(pub Weak<FrontContext>);

impl Guard for ApiGuard {
    fn permits(&self, principal: &Principal, subject: &[u8], payload: &[u8]) -> bool {
        permits(principal, subject, payload, self)
    }

    fn permits_headers(&self, principal: &Principal, headers: &[u8]) -> bool {
        mainstem_streams::timed::permits(principal, headers)
    }
}

/// Looks up the stream and consumer configurations known to this node.
pub(super) trait ConfigCatalog {
    fn has_streams(&self) -> bool;
    fn stream(&self, account: &str, name: &str) -> Option<Arc<StreamConfig>>;
    fn consumer(&self, account: &str, stream: &str, name: &str) -> Option<Arc<ConsumerConfig>>;
}

impl ApiGuard {
    fn streams(&self) -> Option<Arc<Streams>> {
        self.0.upgrade()?.jetstream()?.streams()
    }
}

impl ConfigCatalog for ApiGuard {
    fn has_streams(&self) -> bool {
        self.streams().is_some()
    }

    fn stream(&self, account: &str, name: &str) -> Option<Arc<StreamConfig>> {
        self.streams()?.config(account, name)
    }

    fn consumer(&self, account: &str, stream: &str, name: &str) -> Option<Arc<ConsumerConfig>> {
        self.streams()?.consumers().config(account, stream, name)
    }
}

/// Whether a frontend keeps its state or a queue in this stream.
pub(crate) fn is_managed(stream: &str) -> bool {
    mainstem_streams::StreamKind::from_reserved_name(stream).is_some()
}

/// An API subject without its prefix.
fn strip_api_prefix(subject: &[u8]) -> Option<&[u8]> {
    if is_domain_api_subject(subject) {
        subject.splitn(4, |&byte| byte == b'.').nth(3)
    } else {
        subject.strip_prefix(PREFIX.as_bytes())
    }
}

pub(super) fn parse_op(subject: &[u8]) -> Option<Op<'_>> {
    Op::parse(std::str::from_utf8(strip_api_prefix(subject)?).ok()?)
}

/// Whether the response can contain stored messages or their subjects, and so must be checked against the user's read
/// permissions.
pub(super) fn needs_reader(op: Op<'_>) -> bool {
    matches!(
        op,
        Op::MessageGet { .. } | Op::DirectGet { .. } | Op::DirectGetLast { .. } | Op::StreamInfo { .. }
    )
}

/// The stream and consumer of a pull request, or of an acknowledgement that includes one.
pub(super) fn pull_target<'a>(subject: &'a [u8], payload: &[u8]) -> Option<(&'a str, &'a str)> {
    if subject.starts_with(ack::PREFIX.as_bytes()) {
        let ack = payload
            .starts_with(b"+NXT")
            .then(|| AckSubject::parse(subject))??;
        return Some((ack.stream, ack.consumer));
    }
    match parse_op(subject)? {
        Op::Next { stream, consumer } => Some((stream, consumer)),
        _ => None,
    }
}

/// Whether the user may pull from the consumer. If this node does not know the consumer, the stream's leader decides.
pub(super) fn may_pull(
    principal: &Principal,
    (stream, consumer): (&str, &str),
    catalog: &impl ConfigCatalog,
) -> bool {
    !principal.denies_any(b">", WildcardScope::All)
        || catalog
            .consumer(&principal.account().name, stream, consumer)
            .is_none_or(|config| may_share_consumer(principal, stream, &config, catalog))
}

/// Whether a message that is withheld from one user for lack of permission can be lost to the consumer's other users, because
/// the consumer does not redeliver indefinitely.
pub(super) fn can_lose_withheld_messages(stream: &str, config: &ConsumerConfig) -> bool {
    !is_managed(stream) && (config.ack_policy != AckPolicy::Explicit || config.max_deliver > 0)
}

/// Whether the user may share the consumer with others. Either it redelivers the messages withheld from this user, or none of
/// its messages is denied.
pub(super) fn may_share_consumer(
    principal: &Principal,
    stream: &str,
    config: &ConsumerConfig,
    catalog: &impl ConfigCatalog,
) -> bool {
    let lookup = || catalog.stream(&principal.account().name, stream);
    !can_lose_withheld_messages(stream, config)
        || may_read(principal, &config.filters().collect::<Vec<_>>(), lookup)
}

/// Whether a waiting pull request is still permitted.
pub(super) fn may_keep_pulling(
    principal: &Principal,
    stream: &str,
    config: &ConsumerConfig,
    catalog: &impl ConfigCatalog,
) -> bool {
    if is_managed(stream) {
        may_use_managed(principal, stream, true)
    } else {
        may_share_consumer(principal, stream, config, catalog)
    }
}

/// Whether a request on this API subject needs its user's name: creating or updating a stream or consumer, or a backup or
/// restore.
pub(super) fn records_owner(subject: &[u8]) -> bool {
    matches!(
        parse_op(subject),
        Some(Op::ConsumerCreate(_) | Op::Transfer(_) | Op::StreamCreate { .. } | Op::StreamUpdate { .. })
    )
}

fn permits(principal: &Principal, subject: &[u8], payload: &[u8], catalog: &impl ConfigCatalog) -> bool {
    if principal.importing_account().is_some() && !importer::permits(principal, subject, payload) {
        return false;
    }
    let Some(request) = strip_api_prefix(subject) else {
        let stream = tap::stream_of(subject).filter(|stream| is_managed(stream));
        return stream.is_none_or(|stream| may_use_managed(principal, stream, true))
            && pull_target(subject, payload).is_none_or(|target| may_pull(principal, target, catalog));
    };
    // A domain's prefix is an alias for the plain one.
    if is_domain_api_subject(subject) && principal.denies_publish(&[PREFIX.as_bytes(), request].concat()) {
        return false;
    }
    // A client's write to a bucket of this domain is checked under its new subject instead.
    if mainstem_core::domain::is_local(request) && principal.denies_publish(request) {
        return false;
    }
    let op = std::str::from_utf8(request).ok().and_then(Op::parse);
    let Some((op, stream)) = op.and_then(|op| Some((op, op.stream()?))) else {
        return true;
    };
    let only_reads = match op {
        // The subjects of internal streams are other users' topics and client IDs.
        Op::StreamInfo { .. } if is_managed(stream) && lists_subjects(payload) => true,
        Op::StreamInfo { .. }
        | Op::ConsumerNames { .. }
        | Op::ConsumerList { .. }
        | Op::ConsumerInfo { .. }
        | Op::StreamStepDown { .. }
        | Op::ConsumerStepDown { .. } => return true,
        Op::MessageGet { .. }
        | Op::DirectGet { .. }
        | Op::DirectGetLast { .. }
        | Op::Next { .. }
        | Op::StreamPurge { .. } => true,
        Op::Transfer(transfer) => !transfer.is_restore,
        _ => false,
    };
    if is_managed(stream) && !may_use_managed(principal, stream, only_reads) {
        return false;
    }
    may_access_messages(principal, (op, stream), payload, catalog)
}

fn may_access_messages(
    principal: &Principal,
    (op, stream): (Op<'_>, &str),
    payload: &[u8],
    catalog: &impl ConfigCatalog,
) -> bool {
    let account = &principal.account().name;
    let lookup = || catalog.stream(account, stream);
    let may_read = |filters: &[&str]| is_managed(stream) || may_read(principal, filters, lookup);
    let may_consume = |config: &ConsumerConfig| may_read(&config.filters().collect::<Vec<_>>());
    // A request that does not parse is let through, so that the API reports the error.
    match op {
        // Without streams, this node cannot see the old configuration, so it cannot tell whether the update removes a denied
        // subject.
        Op::StreamUpdate { .. } if !catalog.has_streams() && !may_read(&[]) => false,
        Op::StreamCreate { .. } | Op::StreamUpdate { .. } => {
            let config = json::parse_body::<json::stream::StreamConfig>(payload, false).ok();
            config.map(StreamConfig::from).is_none_or(|new| {
                let old = lookup();
                may_configure(principal, &new, old.as_deref())
                    && may_source(principal, &new, old.as_deref(), catalog)
            })
        }
        Op::ConsumerCreate(_) => json::parse_body::<ConsumerCreate>(payload, false)
            .ok()
            .is_none_or(|request| {
                let config = ConsumerConfig::from(request.config);
                // An unknown stream is left to the API, since the core filters deliveries anyway.
                principal.may_reply_to(config.deliver_subject.as_bytes())
                    && (may_consume(&config) || lookup().is_none())
            }),
        // An import can store any subject, and its consumers can deliver to any subject.
        Op::StreamImport { .. } => principal.has_full_access() && principal.may_manage(b">"),
        Op::Next { consumer, .. } => may_pull(principal, (stream, consumer), catalog),
        Op::Transfer(transfer) if transfer.is_restore => {
            backup::restored_config(stream, payload).is_none_or(|config| {
                may_access_messages(
                    principal,
                    (Op::StreamCreate { stream }, stream),
                    config.as_bytes(),
                    catalog,
                )
            })
        }
        Op::Transfer(_) => may_read(&[]),
        Op::DirectGetLast { subject, .. } => may_read(&[subject]),
        Op::MessageGet { .. } | Op::DirectGet { .. } => {
            let get: MessageGet = json::parse_body(payload, false).unwrap_or_default();
            // A get by sequence, time or batch without `next_by_subj` can return any subject, so its other filters do not
            // restrict it.
            let is_unfiltered =
                get.next_by_subj.is_empty() && (get.seq > 0 || get.start_time.is_some() || get.batch > 0);
            let filters = get
                .multi_last
                .iter()
                .chain([&get.last_by_subj, &get.next_by_subj]);
            may_read(
                &filters
                    .filter(|_| !is_unfiltered)
                    .map(String::as_str)
                    .collect::<Vec<_>>(),
            )
        }
        _ => true,
    }
}

pub(super) fn lists_subjects(payload: &[u8]) -> bool {
    let request = json::parse_body::<json::request::StreamInfo>(payload, false);
    request.is_ok_and(|request| {
        mainstem_streams::InfoOptions::from(request)
            .subjects_filter
            .is_some()
    })
}

fn may_use_managed(principal: &Principal, stream: &str, only_reads: bool) -> bool {
    match stream
        .strip_prefix(reserved::QUEUE_PREFIX)
        .map(|queue| format!("$QUEUE.{queue}"))
    {
        // Reserved queues hold the delayed messages of all exchanges.
        Some(queue) if is_reserved(queue.as_bytes()) => principal.has_full_access(),
        Some(queue) if only_reads => principal.may_receive(queue.as_bytes()),
        Some(queue) => principal.may_manage(queue.as_bytes()),
        // These streams hold clients' messages under `$` subjects, which full access does not cover.
        None if matches!(
            stream,
            reserved::UNDELIVERABLE | reserved::MQTT_MESSAGES | reserved::MQTT_RETAINED
        ) =>
        {
            principal.has_full_access() && principal.may_receive_all(b">", WildcardScope::All)
        }
        None => principal.has_full_access(),
    }
}

/// Whether the user may read the streams that this stream mirrors or sources. Each message is checked again when it is copied.
pub(super) fn may_source(
    principal: &Principal,
    new: &StreamConfig,
    old: Option<&StreamConfig>,
    catalog: &impl ConfigCatalog,
) -> bool {
    let may_copy = |source: &StreamSource| {
        let origin = catalog
            .stream(&principal.account().name, &source.name)
            .filter(|_| source.external.is_none());
        let consumes = origin
            .as_ref()
            .is_some_and(|origin| origin.retention != Retention::Limits);
        sources::may_request(principal, source, consumes)
            && may_read(principal, &sources::filters(source), || origin)
    };
    // A removed source's messages stay in the stream, and later checks could not tell that from the configuration.
    let may_replace = |old: &StreamConfig| {
        old.origins()
            .all(|source| new.origins().any(|kept| kept == source))
            || may_read(principal, &[], || Some(Arc::new(old.clone())))
    };
    new.origins().all(may_copy) && old.is_none_or(may_replace)
}

fn may_configure(principal: &Principal, new: &StreamConfig, old: Option<&StreamConfig>) -> bool {
    // Queue arguments, topic routes and their owners are metadata, which the frontends authorize.
    let routing = |config: &StreamConfig| {
        let is_routing = |key: &str| key.starts_with("mainstem.") && key != "mainstem.group";
        let metadata = config
            .metadata
            .iter()
            .filter(|(key, _)| is_managed(&config.name) || is_routing(key));
        metadata
            .filter(|(key, _)| !key.starts_with("_nats."))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect::<Vec<_>>()
    };
    let after = stored_subjects(new);
    let before = old.map(stored_subjects).unwrap_or_default();
    let reroutes =
        routing(new) != old.map(routing).unwrap_or_default() || (is_managed(&new.name) && after != before);
    // Removed subjects are checked too: their messages stay, and later checks could not tell that from the configuration.
    let may_capture = |subject: &Vec<u8>| {
        !principal.denies_any(subject, WildcardScope::All)
            && (tokens(subject).next() != Some(b"$QUEUE") || principal.may_manage(b"$QUEUE.*"))
    };
    let mut transforms = new
        .subject_transform
        .iter()
        .chain(new.republish.as_ref().map(|republish| &republish.transform));
    (!reroutes || principal.has_full_access())
        && transforms.all(|transform| may_transform(principal, new, transform))
        && (after == before || after.iter().chain(&before).all(may_capture))
}

#[cfg(test)]
mod tests {
    use mainstem_core::account::Accounts;
    use mainstem_core::config::Permissions;

    use super::*;

    struct Fixture {
        has_streams: bool,
    }

    impl ConfigCatalog for Fixture {
        fn has_streams(&self) -> bool {
            self.has_streams
        }

        fn stream(&self, _: &str, name: &str) -> Option<Arc<StreamConfig>> {
            let config = StreamConfig {
                name: name.into(),
                subjects: vec![format!("{name}.>").into()],
                ..StreamConfig::default()
            };
            (self.has_streams && matches!(name, "hr" | "news")).then(|| Arc::new(config))
        }

        fn consumer(&self, _: &str, _: &str, _: &str) -> Option<Arc<ConsumerConfig>> {
            None
        }
    }

    fn restricted() -> Principal {
        let mut rules = Permissions::default();
        rules.subscribe.deny = vec!["hr.pay".into(), "$QUEUE.pay".into()];
        rules.publish.deny = vec!["door.open".into(), "$JS.API.STREAM.DELETE.news".into()];
        Principal::service("test", Accounts::default().global(), Some(&rules))
    }

    #[test]
    fn a_node_without_streams_refuses_only_what_could_leak() {
        let permits = |subject: &str, body: &str| {
            permits(
                &restricted(),
                subject.as_bytes(),
                body.as_bytes(),
                &Fixture { has_streams: false },
            )
        };
        assert!(permits("$JS.API.CONSUMER.CREATE.news", "{}"));
        assert!(permits("$JS.API.CONSUMER.MSG.NEXT.news.c", ""));
        assert!(!permits("$JS.API.STREAM.MSG.GET.hr", r#"{"seq":1}"#));
        assert!(!permits("$JS.API.STREAM.UPDATE.hr", r#"{"name":"hr"}"#));
    }

    #[test]
    fn requests_cannot_reach_what_is_denied() {
        let principal = restricted();
        let catalog = Fixture { has_streams: true };
        for (is_permitted, subject, body) in [
            (true, "API.STREAM.LIST", ""),
            (false, "hub.API.STREAM.DELETE.news", ""),
            (true, "hub.API.STREAM.PURGE.news", ""),
            (true, "API.STREAM.UPDATE.missing", r#"{"name":"missing"}"#),
            (true, "API.STREAM.INFO.$MQTT_sess", ""),
            (false, "API.STREAM.INFO.$MQTT_sess", r#"{"subjects_filter":">"}"#),
            (false, "API.STREAM.PURGE.$MQTT_sess", ""),
            (false, "hub.API.STREAM.DELETE.$EXCHANGES", ""),
            (true, "API.CONSUMER.MSG.NEXT.$QUEUE_jobs.queue", ""),
            (false, "API.CONSUMER.MSG.NEXT.$QUEUE_pay.queue", ""),
            (false, "ACK.$QUEUE_pay.queue.1.2.3.4.5", ""),
            (true, "API.STREAM.MSG.GET.news", r#"{"seq":1}"#),
            (false, "API.STREAM.MSG.GET.hr", r#"{"seq":1}"#),
            (
                false,
                "API.STREAM.MSG.GET.hr",
                r#"{"seq":1,"multi_last":["hr.jobs"]}"#,
            ),
            (true, "API.DIRECT.GET.hr.hr.jobs", ""),
            (false, "API.DIRECT.GET.hr.hr.*", ""),
            (
                true,
                "API.CONSUMER.CREATE.hr",
                r#"{"config":{"filter_subject":"hr.jobs"}}"#,
            ),
            (false, "API.CONSUMER.CREATE.hr", r#"{"config":{}}"#),
            (
                false,
                "API.CONSUMER.CREATE.news",
                r#"{"config":{"deliver_subject":"door.open"}}"#,
            ),
            (true, "API.STREAM.CREATE.S", r#"{"name":"S"}"#),
            (
                false,
                "API.STREAM.CREATE.S",
                r#"{"name":"S","subjects":["*.pay"]}"#,
            ),
            (
                false,
                "API.STREAM.CREATE.S",
                r#"{"name":"S","metadata":{"mainstem.from":"hr.>"}}"#,
            ),
            (
                false,
                "API.STREAM.UPDATE.hr",
                r#"{"name":"hr","subjects":["other"]}"#,
            ),
        ] {
            let subject = format!("$JS.{subject}");
            assert_eq!(
                permits(&principal, subject.as_bytes(), body.as_bytes(), &catalog),
                is_permitted,
                "{subject} {body}"
            );
        }
    }
}
