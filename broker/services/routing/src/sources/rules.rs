//! Rules for mirrors and sources: filters, subject and header rewriting, and permissions.

use std::borrow::Cow;

use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_record::headers::{self, Builder};
use mainstem_streams::command::{Conditions, ForwardingLink, Rollup, SourceSeq, StreamId};
use mainstem_streams::config::{StreamConfig, StreamSource, SubjectTransform};

use super::external;

pub(super) const API_PREFIX: &str = "$JS.API";
pub(super) const SOURCE_HEADER: &str = "Nats-Stream-Source";
const MAX_CLOCK_SKEW_NS: u64 = 30_000_000_000;
const EMPTY_HEADERS: &[u8] = b"NATS/1.0\r\n\r\n";

/// The filters on the origin; none selects everything.
pub fn filters(source: &StreamSource) -> Vec<&str> {
    let all = source
        .subject_transforms
        .iter()
        .map(SubjectTransform::filter)
        .chain([&*source.filter_subject]);
    all.filter(|filter| !filter.is_empty()).collect()
}

/// Returns the ID under which a destination stores its last copied position for this source. It depends only on names, so it
/// survives a backup and a migration.
pub fn source_id(source: &StreamSource) -> StreamId {
    let consumer = source.consumer.as_ref().map_or("", |consumer| &*consumer.name);
    pseudo_source(&[
        &external::name_in_header(source),
        &format_selection(source),
        consumer,
    ])
}

/// A key for a forwarding mark. No stream has such an ID, nor a name with a dot.
pub(crate) fn pseudo_source(parts: &[&str]) -> StreamId {
    StreamId(hash(parts) | StreamId::PSEUDO_SOURCE)
}

/// The name by which an origin knows a destination in `account`.
pub(super) fn holder(account: &str, config: &StreamConfig, source: &StreamSource) -> String {
    match &source.external {
        Some(_) => external::qualified_name(account, &config.name),
        None => config.name.to_string(),
    }
}

/// The name of the holding consumer, which keeps the origin's messages until they are copied.
pub fn hold_name(holder: &str, config: &StreamConfig, source: &StreamSource) -> String {
    let kind = if config.mirror.is_some() { "MIRROR" } else { "SRC" };
    format!("JS_{kind}_{:016x}", hash(&[holder, &format_selection(source)]))
}

/// FNV-1a. The result is stored, so it must not change.
fn hash(parts: &[&str]) -> u64 {
    let bytes = parts.iter().flat_map(|part| part.bytes().chain(*b" "));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Formats a source's filters and their transform destinations as the `Nats-Stream-Source` header shows them.
pub(super) fn format_selection(source: &StreamSource) -> String {
    let list = |parts: Vec<&str>| {
        if parts.is_empty() {
            ">".to_owned()
        } else {
            parts.join("\x0c")
        }
    };
    let destinations = source
        .subject_transforms
        .iter()
        .map(|transform| match transform.dest() {
            "" => ">",
            destination => destination,
        });
    format!("{} {}", list(filters(source)), list(destinations.collect()))
}

/// Whether the user could fetch the same messages through the JetStream API. Removing them from the origin takes a consumer,
/// and renaming them takes the permission to publish to the new subjects.
pub fn may_request(principal: &Principal, source: &StreamSource, consumes: bool) -> bool {
    let may_rename = |transform: &SubjectTransform| {
        transform.dest().is_empty()
            || principal.may_publish_all(transform.output_filter().as_bytes(), WildcardScope::All)
    };
    if !source.subject_transforms.iter().all(may_rename) {
        return false;
    }
    let api = source
        .external
        .as_ref()
        .map_or(API_PREFIX, |external| &external.api);
    let may = |request: &String| principal.may_publish(format!("{api}.{request}").as_bytes());
    let only_reads = !consumes && source.consumer.is_none() && source.external.is_none();
    consumer_requests(source)
        .iter()
        .any(|requests| requests.iter().all(may))
        || (only_reads && may(&format!("STREAM.MSG.GET.{}", source.name)))
}

/// The ways to create a consumer for a source. Each is a list of API subjects without their prefix.
pub(super) fn consumer_requests(source: &StreamSource) -> Vec<Vec<String>> {
    let create = format!("CONSUMER.CREATE.{}", source.name);
    if let Some(consumer) = &source.consumer {
        return vec![vec![format!("{create}.{}", consumer.name)]];
    }
    let filtered = filters(source)
        .into_iter()
        .map(|filter| format!("{create}.JS_SRC.{filter}"));
    let mut ways = vec![filtered.collect(), vec![format!("{create}.JS_SRC")], vec![create]];
    ways.retain(|requests: &Vec<_>| !requests.is_empty());
    ways
}

/// The subject after the source's first matching transform, and then the stream's own.
pub(super) fn transformed_subject<'a>(
    config: &StreamConfig,
    source: &StreamSource,
    subject: &'a [u8],
) -> Cow<'a, [u8]> {
    let mapped = source
        .subject_transforms
        .iter()
        .find_map(|transform| transform.apply(subject));
    let subject = mapped.map_or(Cow::Borrowed(subject), Cow::Owned);
    let mapped = config
        .subject_transform
        .as_ref()
        .and_then(|transform| transform.apply(&subject));
    mapped.map_or(subject, Cow::Owned)
}

/// Drops the headers that only concerned the origin, and replaces the source header if there is a new value.
pub(super) fn rewrite_headers<'a>(block: &'a [u8], source: Option<&[u8]>) -> Cow<'a, [u8]> {
    let is_kept = |line: &&[u8]| {
        let is_replaced = source.is_some() && line.starts_with(b"Nats-Stream-Source:");
        !(is_replaced || line.starts_with(b"Nats-Expected-") || line.starts_with(b"Nats-Batch-"))
    };
    let lines = || block.split_inclusive(|byte| *byte == b'\n');
    let mut kept = Cow::Borrowed(block);
    if !lines().all(|line| is_kept(&line)) {
        let rest: Vec<u8> = lines().filter(is_kept).flatten().copied().collect();
        kept = Cow::Owned(if rest == EMPTY_HEADERS { Vec::new() } else { rest });
    }
    match source {
        Some(value) => Builder::from(&kept).line(SOURCE_HEADER, value).finish().into(),
        None => kept,
    }
}

/// Reads `Nats-Msg-Id` and `Nats-Rollup` from a copied message's headers. A stream that does not allow rollups stores the copy
/// without one.
pub(crate) fn conditions<'a>(config: &StreamConfig, block: &'a [u8]) -> Conditions<'a> {
    Conditions {
        msg_id: headers::value(block, "Nats-Msg-Id").unwrap_or_default(),
        rollup: match headers::value(block, "Nats-Rollup") {
            _ if !config.allow_rollup || config.deny_purge => Rollup::None,
            Some(value) if value.eq_ignore_ascii_case(b"sub") => Rollup::Subject,
            Some(value) if value.eq_ignore_ascii_case(b"all") => Rollup::All,
            _ => Rollup::None,
        },
        ..Conditions::default()
    }
}

/// The conditions for importing a migrated message: its ID, and its source position so that it is not sourced again.
pub fn imported_conditions<'a>(config: &StreamConfig, block: &'a [u8], stored_ns: u64) -> Conditions<'a> {
    let link = headers::value(block, SOURCE_HEADER).and_then(|value| {
        let mut fields = std::str::from_utf8(value).ok()?.split(' ');
        let name = fields.next()?;
        let seq = fields.next()?.parse().ok()?;
        // Before nats-server 2.10, the header ended here.
        let selected = fields.take(2).collect::<Vec<_>>().join(" ");
        let is_match = |source: &&StreamSource| {
            name.split(":C=").next() == Some(&*external::name_in_header(source))
                && (selected.is_empty() || selected == format_selection(source))
        };
        let mut matching = config.sources.iter().filter(is_match);
        let source = matching.next().filter(|_| matching.next().is_none())?;
        // The time must not be before the origin's own, and another domain has another clock.
        let stored_ns = stored_ns + source.external.as_ref().map_or(0, |_| MAX_CLOCK_SKEW_NS);
        let source = source_id(source);
        Some(ForwardingLink {
            source,
            previous: SourceSeq::default(),
            seq: SourceSeq { seq, stored_ns },
        })
    });
    Conditions {
        link,
        rollup: Rollup::None,
        ..conditions(config, block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_the_origin_are_dropped() {
        assert!(rewrite_headers(b"NATS/1.0\r\nNats-Expected-Stream: a\r\n\r\n", None).is_empty());
        let block = b"NATS/1.0\r\nNats-Stream-Source: old\r\nNats-Batch-Id: 1\r\nA:b\r\n\r\n";
        assert_eq!(
            &rewrite_headers(block, None)[..],
            b"NATS/1.0\r\nNats-Stream-Source: old\r\nA:b\r\n\r\n"
        );
        assert_eq!(
            &rewrite_headers(block, Some(b"new"))[..],
            b"NATS/1.0\r\nA:b\r\nNats-Stream-Source: new\r\n\r\n"
        );
    }
}
