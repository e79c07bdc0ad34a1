//! What a restricted user may do through the JetStream API, beyond publishing to the request's subject.
//!
//! On a user's stream, permission for the API subject is enough, as in nats-server, unless a subscribe deny rule covers the
//! messages. A queue needs the permissions that AMQP and STOMP need, and internal state needs full access.

use std::sync::{Arc, Weak};

use mainstem_core::address;
use mainstem_core::auth::{Guard, Principal, Reach};
use mainstem_core::subject::{is_reserved, tokens};
use mainstem_streams::CAPTURES_KEY;
use mainstem_streams::config::{ConsumerConfig, StreamConfig};

use super::json::request::{ConsumerCreate, MessageGet};
use super::subject::{Op, PREFIX};
use super::{is_of_domain, json, tap};
use crate::front::Front;

const INTERNAL_STREAMS: [&str; 5] = ["$MQTT_", "$KAFKA_", "$EXCHANGES", "$POLICIES", "$MAINSTEM_"];

pub(crate) struct ApiGuard(pub(crate) Weak<Front>);

impl Guard for ApiGuard {
    fn permits(&self, principal: &Principal, subject: &[u8], payload: &[u8]) -> bool {
        permits(principal, subject, payload, &|stream| {
            self.0
                .upgrade()?
                .jetstream()?
                .streams()?
                .config(&principal.account().name, stream)
        })
    }
}

/// Whether a frontend keeps its state or a queue in this stream.
pub(super) fn is_managed(stream: &str) -> bool {
    stream.starts_with("$QUEUE_") || INTERNAL_STREAMS.iter().any(|prefix| stream.starts_with(prefix))
}

type Lookup<'a> = &'a dyn Fn(&str) -> Option<Arc<StreamConfig>>;

fn permits(principal: &Principal, subject: &[u8], payload: &[u8], lookup: Lookup<'_>) -> bool {
    let request = match is_of_domain(subject) {
        true => subject.splitn(4, |&byte| byte == b'.').nth(3),
        false => subject.strip_prefix(PREFIX.as_bytes()),
    };
    let Some(request) = request else {
        let stream = tap::stream_of(subject).filter(|stream| is_managed(stream));
        return stream.is_none_or(|stream| may_use_managed(principal, stream, true));
    };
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
        _ => false,
    };
    if is_managed(stream) && !may_use_managed(principal, stream, only_reads) {
        return false;
    }
    let may_read = |filters: &[&str]| is_managed(stream) || may_read(principal, filters, || lookup(stream));
    // A request that does not parse gets its error from the API.
    match op {
        Op::StreamCreate { .. } | Op::StreamUpdate { .. } => {
            let config = json::read::<json::stream::StreamConfig>(payload, false).ok();
            config.is_none_or(|config| may_configure(principal, &config.into(), lookup(stream).as_deref()))
        }
        Op::ConsumerCreate(_) => json::read::<ConsumerCreate>(payload, false)
            .ok()
            .is_none_or(|request| {
                let config = ConsumerConfig::from(request.config);
                let filters = config.filter_subjects.iter().chain([&config.filter_subject]);
                principal.may_reply_to(config.deliver_subject.as_bytes())
                    && may_read(&filters.map(|filter| &**filter).collect::<Vec<_>>())
            }),
        Op::DirectGetLast { subject, .. } => may_read(&[subject]),
        Op::MessageGet { .. } | Op::DirectGet { .. } => {
            let get: MessageGet = json::read(payload, false).unwrap_or_default();
            // These select by position, whatever else the request says.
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
        // The core filters the deliveries of existing consumers.
        _ => true,
    }
}

fn lists_subjects(payload: &[u8]) -> bool {
    let request = json::read::<json::request::StreamInfo>(payload, false);
    request.is_ok_and(|request| {
        mainstem_streams::InfoOptions::from(request)
            .subjects_filter
            .is_some()
    })
}

fn may_use_managed(principal: &Principal, stream: &str, only_reads: bool) -> bool {
    match stream
        .strip_prefix("$QUEUE_")
        .map(|queue| format!("$QUEUE.{queue}"))
    {
        // Delayed messages of all exchanges wait in such queues.
        Some(queue) if is_reserved(queue.as_bytes()) => principal.has_full_access(),
        Some(queue) if only_reads => principal.may_receive(queue.as_bytes()),
        Some(queue) => principal.may_manage(queue.as_bytes()),
        None => principal.has_full_access(),
    }
}

/// Whether no deny rule covers what these filters select from the stream. Without a filter, they select everything.
fn may_read(
    principal: &Principal,
    filters: &[&str],
    stream: impl FnOnce() -> Option<Arc<StreamConfig>>,
) -> bool {
    let is_clear = |filter: &[u8]| !principal.denies_any(filter, Reach::All);
    let mut filters = filters.iter().filter(|filter| !filter.is_empty()).peekable();
    if is_clear(b">") || (filters.peek().is_some() && filters.all(|filter| is_clear(filter.as_bytes()))) {
        return true;
    }
    match stream() {
        Some(stream) => subjects(&stream).iter().all(|subject| is_clear(subject)),
        // Another node may know the stream, so it could hold any subject that a stream can capture.
        None => !principal.denies_any(b">", Reach::Topics) && is_clear(b"$KV.>") && is_clear(b"$O.>"),
    }
}

/// The filters of the messages in a stream. Those of a Kafka partition, `a=b:3`, have the topic's subject.
fn subjects(stream: &StreamConfig) -> Vec<Vec<u8>> {
    let mut subjects: Vec<Vec<u8>> = stream
        .subjects
        .iter()
        .map(|subject| subject.as_bytes().to_vec())
        .collect();
    if stream.metadata.contains_key(CAPTURES_KEY) {
        let (topic, mut subject) = (stream.name.split(':').next().unwrap_or_default(), Vec::new());
        address::dotted_to_subject(topic.replace('=', ".").as_bytes(), &mut subject);
        subjects.push(subject);
        let captured = stream
            .metadata
            .get("mainstem.from")
            .into_iter()
            .flat_map(|filters| filters.split(','));
        subjects.extend(captured.map(|filter| filter.trim().replace("{key}", "*").into_bytes()));
    } else if subjects.is_empty() {
        subjects.push(stream.name.as_bytes().to_vec());
    }
    subjects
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
    let (after, before) = (subjects(new), old.map(subjects).unwrap_or_default());
    let reroutes =
        routing(new) != old.map(routing).unwrap_or_default() || (is_managed(&new.name) && after != before);
    // Removing a subject counts too: its messages stay, and the stream would no longer look as if it had them.
    let may_capture = |subject: &Vec<u8>| {
        !principal.denies_any(subject, Reach::All)
            && (tokens(subject).next() != Some(b"$QUEUE") || principal.may_manage(b"$QUEUE.*"))
    };
    (!reroutes || principal.has_full_access())
        && (after == before || after.iter().chain(&before).all(may_capture))
}

#[cfg(test)]
mod tests {
    use mainstem_core::account::Accounts;
    use mainstem_core::config::Permissions;

    use super::*;

    #[test]
    fn requests_cannot_reach_what_is_denied() {
        let mut rules = Permissions::default();
        rules.subscribe.deny = vec!["hr.pay".into(), "$QUEUE.pay".into()];
        rules.publish.deny = vec!["door.open".into()];
        let principal = Principal::service("test", Accounts::default().global(), Some(&rules));
        let lookup = |name: &str| {
            let subjects = vec![format!("{name}.>").into()];
            matches!(name, "hr" | "news").then(|| {
                Arc::new(StreamConfig {
                    name: name.into(),
                    subjects,
                    ..StreamConfig::default()
                })
            })
        };
        for (is_permitted, subject, body) in [
            (true, "API.STREAM.LIST", ""),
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
                permits(&principal, subject.as_bytes(), body.as_bytes(), &lookup),
                is_permitted,
                "{subject} {body}"
            );
        }
    }
}
