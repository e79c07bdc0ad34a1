//! Permission checks that depend on a stream's configuration. The JetStream API applies them to requests, and the
//! [`Republisher`](crate::Republisher) to a stream's owner.

use std::sync::Arc;

use mainstem_core::address;
use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_streams::CAPTURES_KEY;
use mainstem_streams::config::{StreamConfig, StreamSource, SubjectTransform};

/// Whether the principal may read all that `filters` select from the stream, that is, no deny rule overlaps it. Without a
/// filter, the whole stream is checked.
pub fn may_read(
    principal: &Principal,
    filters: &[&str],
    stream: impl FnOnce() -> Option<Arc<StreamConfig>>,
) -> bool {
    let is_clear = |filter: &[u8]| !principal.denies_any(filter, WildcardScope::All);
    let mut filters = filters.iter().filter(|filter| !filter.is_empty()).peekable();
    if is_clear(b">") || (filters.peek().is_some() && filters.all(|filter| is_clear(filter.as_bytes()))) {
        return true;
    }
    let is_all_clear =
        || !principal.denies_any(b">", WildcardScope::Topics) && is_clear(b"$KV.>") && is_clear(b"$O.>");
    // Copied messages outlive changes to the origin, so only the source's own filter bounds their subjects.
    let is_source_clear = |source: &StreamSource| match &*source.filter_subject {
        "" => is_all_clear(),
        filter => is_clear(filter.as_bytes()),
    };
    match stream() {
        Some(stream) => {
            stream.origins().all(is_source_clear)
                && stored_subjects(&stream).iter().all(|subject| is_clear(subject))
        }
        // The stream may exist on another node, so assume that it holds every subject that a stream can capture.
        None => is_all_clear(),
    }
}

/// The subject filters of a stream's messages. A Kafka partition such as `a=b:3` uses its topic's subject.
pub fn stored_subjects(stream: &StreamConfig) -> Vec<Vec<u8>> {
    let mut subjects: Vec<Vec<u8>> = stream
        .subjects
        .iter()
        .map(|subject| subject.as_bytes().to_vec())
        .collect();
    let renamed = stream
        .subject_transform
        .as_ref()
        .map(|transform| transform.output_filter().into_bytes());
    if stream.metadata.contains_key(CAPTURES_KEY) {
        let topic = stream.name.split(':').next().unwrap_or_default();
        let mut subject = Vec::new();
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
    subjects.extend(renamed);
    subjects
}

/// Whether the principal may use a subject transform: it must neither reveal a denied subject nor write to one.
pub fn may_transform(principal: &Principal, stream: &StreamConfig, transform: &SubjectTransform) -> bool {
    may_read(principal, &[transform.filter()], || {
        Some(Arc::new(stream.clone()))
    }) && (transform.dest().is_empty()
        || principal.may_publish_all(transform.output_filter().as_bytes(), WildcardScope::All))
}
