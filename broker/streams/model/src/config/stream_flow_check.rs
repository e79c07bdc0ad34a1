//! Validates the settings that move messages between subjects and streams: mirrors, sources, transforms and republishing.

use std::collections::HashSet;
use std::sync::Arc;

use mainstem_core::subject::{is_between_servers, is_reserved};
use mainstem_core::transform::InvalidTransform;

use super::stream_check::{invalid_stream_error, pedantic_error};
use super::{ExternalStream, MAX_FILTERS, StreamConfig, StreamSource, SubjectTransform, is_valid_name};
use crate::error::Error;
use crate::matching::{is_subset, is_valid_filter, is_valid_literal, overlap};

/// The maximum number of sources of one stream.
const MAX_SOURCES: usize = 1024;

/// Fails with the code and text of the first rule that is violated.
fn first_violation(rules: &[(bool, u16, &'static str)]) -> Result<(), Error> {
    match rules.iter().find(|(is_violated, ..)| *is_violated) {
        Some(&(_, code, text)) => Err(Error::api(400, code, text)),
        None => Ok(()),
    }
}

/// Validates a transform. `codes` are the error codes for an invalid source and an invalid destination.
fn check_transform(transform: &SubjectTransform, kind: &str, codes: (u16, u16)) -> Result<(), Error> {
    let (code, text) = match transform.error() {
        Some(error @ InvalidTransform::Source(_)) => (codes.0, format!("{kind} transform source: {error}")),
        Some(error) => (codes.1, format!("{kind} transform: {error}")),
        None if is_reserved(transform.dest().as_bytes()) => {
            (codes.1, format!("{kind} transform: destination is reserved"))
        }
        None => return Ok(()),
    };
    Err(Error::api(400, code, text))
}

/// Whether a stream may republish to this subject. A request or acknowledgement would run without its author's permissions.
pub fn is_republish_target(subject: &[u8]) -> bool {
    let is_api = [&b"$JS."[..], b"$JSC.", b"$SYS."]
        .iter()
        .any(|prefix| subject.starts_with(prefix));
    !is_api && !is_reserved(subject) && !is_between_servers(subject)
}

impl StreamConfig {
    pub(super) fn check_mirror(&self) -> Result<(), Error> {
        let Some(mirror) = &self.mirror else { return Ok(()) };
        first_violation(&[
            (
                self.first_seq > 0,
                10143,
                "stream mirrors can not have first sequence configured",
            ),
            (
                !self.subjects.is_empty(),
                10034,
                "stream mirrors can not contain subjects",
            ),
            (
                !self.sources.is_empty(),
                10031,
                "stream mirrors can not also contain other sources",
            ),
            (
                self.allow_msg_counter,
                10173,
                "stream mirrors can not also calculate counters",
            ),
            (
                self.allow_atomic,
                10198,
                "stream mirrors can not also use atomic publishing",
            ),
            (
                self.allow_batched,
                10209,
                "stream mirrors can not also use batch publishing",
            ),
            (
                self.allow_msg_schedules,
                10186,
                "stream mirrors can not also schedule messages",
            ),
            (
                mirror.has_invalid_consumer(),
                10213,
                "stream mirror consumer config is invalid",
            ),
            (
                mirror.has_filter_and_transforms(),
                10150,
                "mirror with multiple subject transforms cannot also have a single subject filter",
            ),
            (
                !is_valid_name(&mirror.name),
                10142,
                "mirrored stream name is invalid",
            ),
        ])?;
        if self.subject_delete_marker_ttl_ns > 0 {
            return invalid_stream_error("subject delete markers forbidden on mirrors");
        }
        mirror.check_subjects("mirror", (10151, 10154))?;
        first_violation(&[(
            mirror.has_conflicting_filters(overlap),
            10152,
            "mirror subject filters can not overlap",
        )])
    }

    pub(super) fn check_sources(&self) -> Result<(), Error> {
        if self.sources.len() > MAX_SOURCES {
            return invalid_stream_error(format!("too many sources, maximum allowed is {MAX_SOURCES}"));
        }
        let mut selections = HashSet::new();
        let mut consumers = HashSet::new();
        for source in &self.sources {
            let origin = (
                &source.name,
                source.external.as_ref().map(|external| &external.api),
            );
            let consumer = source.consumer.as_ref().map(|consumer| &consumer.name);
            let transforms: Vec<_> = source
                .subject_transforms
                .iter()
                .map(|each| (each.filter(), each.dest()))
                .collect();
            let is_new = selections.insert((origin, source.plain_filter(), transforms));
            first_violation(&[
                (
                    self.allow_msg_schedules,
                    10187,
                    "stream source can not also schedule messages",
                ),
                (
                    !is_valid_name(&source.name),
                    10141,
                    "sourced stream name is invalid",
                ),
                (!is_new, 10140, "duplicate source configuration detected"),
                (
                    source.has_filter_and_transforms(),
                    10144,
                    "source with multiple subject transforms cannot also have a single subject filter",
                ),
            ])?;
            source.check_subjects("source", (10145, 10146))?;
            let overlaps =
                source.has_conflicting_filters(|one, other| is_subset(one.as_bytes(), other.as_bytes()));
            let is_shared = consumer.is_some_and(|name| !consumers.insert((origin, name)));
            first_violation(&[
                (overlaps, 10147, "source filters can not overlap"),
                (
                    source.has_invalid_consumer(),
                    10215,
                    "stream source consumer config is invalid",
                ),
                (is_shared, 10216, "duplicate stream source consumer detected"),
            ])?;
        }
        Ok(())
    }

    pub(super) fn fill_transforms(&mut self, pedantic: bool) -> Result<(), Error> {
        if let Some(transform) = &self.subject_transform {
            check_transform(transform, "stream", (10155, 10156))?;
        }
        let Some(republish) = &mut self.republish else {
            return Ok(());
        };
        // A destination keeps only one forwarding mark (the last forwarded sequence) per source stream, so the two features
        // cannot share it.
        if self.metadata.contains_key("mainstem.to") {
            return invalid_stream_error("a stream cannot have both republish and mainstem.to");
        }
        if pedantic && republish.transform.src().is_empty() {
            return pedantic_error("republish source can not be empty");
        }
        let mut src = republish.transform.filter();
        let mut dest = republish.transform.dest();
        if let (">", ">", Some(input), [subject]) = (src, dest, &self.subject_transform, &self.subjects[..])
            && input.src() == &**subject
        {
            if pedantic {
                return pedantic_error("implicit republish based on subject transform");
            }
            (src, dest) = (input.dest(), input.dest());
        }
        if self.subjects.iter().any(|subject| overlap(subject, dest)) {
            return invalid_stream_error("stream configuration for republish destination forms a cycle");
        }
        let transform = SubjectTransform::new(src, dest);
        if transform.error().is_some() {
            return invalid_stream_error(format!(
                "stream configuration for republish with transform from '{src}' to '{dest}' not valid"
            ));
        }
        if !is_republish_target(dest.as_bytes()) {
            return invalid_stream_error(format!("republish destination {dest:?} is reserved"));
        }
        republish.transform = transform;
        Ok(())
    }

    /// Checks the mirror and sources against the account's other streams, and inherits `mirror_direct`.
    pub fn resolve_origins(
        &mut self,
        find: &impl Fn(&str) -> Option<Arc<Self>>,
        pedantic: bool,
    ) -> Result<(), Error> {
        let mut mirror_direct = self.mirror_direct;
        for source in self.local_origins() {
            if self.forms_cycle(source, find) {
                return invalid_stream_error("detected cycle");
            }
            let Some(origin) = find(&source.name) else {
                continue;
            };
            let is_smaller = (1..origin.max_msg_size).contains(&self.max_msg_size);
            first_violation(&[
                (
                    is_smaller && self.mirror.is_some(),
                    10030,
                    "stream mirror must have max message size >= source",
                ),
                (
                    is_smaller,
                    10046,
                    "stream source must have max message size >= target",
                ),
            ])?;
            if self.mirror.is_some() {
                mirror_direct = origin.allow_direct;
            }
        }
        if pedantic && mirror_direct != self.mirror_direct {
            return pedantic_error("origin stream has direct get set, mirror has it disabled");
        }
        self.mirror_direct = mirror_direct;
        Ok(())
    }

    fn local_origins(&self) -> impl Iterator<Item = &StreamSource> {
        self.origins().filter(|source| source.external.is_none())
    }

    /// Whether a message could return to a stream through `first`. Streams may source disjoint subjects from each other.
    pub fn forms_cycle(&self, first: &StreamSource, find: &impl Fn(&str) -> Option<Arc<Self>>) -> bool {
        // Each entry's flag is set while every filter on the path passes some of the messages that `first` selects.
        let mut pending = vec![(first.name.clone(), true)];
        let mut visited = HashSet::new();
        while let Some((name, is_open)) = pending.pop() {
            if name == self.name {
                return true;
            }
            let Some(stream) = find(&name).filter(|_| visited.insert((name.clone(), is_open))) else {
                continue;
            };
            for source in stream.local_origins() {
                let filter = source.plain_filter();
                let is_open = is_open && overlap(filter, first.plain_filter());
                let takes_own =
                    stream.mirror.is_some() || stream.subjects.iter().any(|own| overlap(own, filter));
                if source.name != self.name || is_open || takes_own {
                    pending.push((source.name.clone(), is_open));
                }
            }
        }
        false
    }
}

impl StreamSource {
    fn plain_filter(&self) -> &str {
        if self.filter_subject.is_empty() {
            ">"
        } else {
            &self.filter_subject
        }
    }

    fn has_filter_and_transforms(&self) -> bool {
        !self.filter_subject.is_empty() && !self.subject_transforms.is_empty()
    }

    /// Whether the durable consumer is invalid, or is combined with a filter or start position; the consumer has its own.
    fn has_invalid_consumer(&self) -> bool {
        self.consumer.as_ref().is_some_and(|consumer| {
            !is_valid_name(&consumer.name)
                || !is_valid_literal(consumer.deliver_subject.as_bytes())
                || self.opt_start_seq != 0
                || self.opt_start_time_ns.is_some()
                || !self.filter_subject.is_empty()
        })
    }

    fn has_conflicting_filters(&self, is_conflict: impl Fn(&str, &str) -> bool) -> bool {
        let filters = || {
            self.subject_transforms
                .iter()
                .map(SubjectTransform::filter)
                .enumerate()
        };
        filters()
            .any(|(at, one)| filters().any(|(other_at, other)| at != other_at && is_conflict(one, other)))
    }

    fn check_subjects(&self, kind: &str, codes: (u16, u16)) -> Result<(), Error> {
        if self.subject_transforms.len() > MAX_FILTERS {
            return invalid_stream_error(format!(
                "too many subject transforms, maximum allowed is {MAX_FILTERS}"
            ));
        }
        if !is_valid_filter(self.plain_filter().as_bytes()) {
            let text = format!("{kind} filter: invalid subject {}", self.filter_subject);
            return Err(Error::api(400, codes.0, text));
        }
        for transform in &self.subject_transforms {
            check_transform(transform, kind, codes)?;
        }
        self.external.as_ref().map_or(Ok(()), check_external)
    }
}

fn check_external(ExternalStream { api, deliver }: &ExternalStream) -> Result<(), Error> {
    let is_invalid = |prefix: &str| !prefix.is_empty() && !is_valid_literal(prefix.as_bytes());
    if is_invalid(deliver) {
        let text = format!("stream external delivery prefix {deliver} must not contain wildcards");
        return Err(Error::api(400, 10024, text));
    }
    if is_invalid(api) {
        return invalid_stream_error(format!(
            "stream external api prefix {api:?} must be a valid subject without wildcards"
        ));
    }
    first_violation(&[(
        &**api == "$JS.API",
        10021,
        "stream external api prefix $JS.API must not overlap with $JS.API",
    )])
}
