//! Validation of stream configurations and their updates.

use std::time::Duration;

use super::MAX_SEQ;
use super::{
    CAPTURES_KEY, Discard, MAX_DESCRIPTION_BYTES, MAX_METADATA_BYTES, MAX_NAME_BYTES, MAX_SUBJECTS,
    PersistMode, Retention, Storage, StreamConfig, is_valid_name, metadata_bytes,
};
use crate::error::Error;
use crate::matching;

const DEFAULT_DUPLICATE_WINDOW_NS: i64 = Duration::from_secs(120).as_nanos() as i64;
const MIN_DURATION_NS: i64 = Duration::from_millis(100).as_nanos() as i64;
const MIN_MARKER_TTL_NS: i64 = Duration::from_secs(1).as_nanos() as i64;
const MAX_REPLICAS: i32 = 5;

/// See [`CAPTURES_KEY`].
const CAPTURES_NOTHING: &str = "nothing";

/// Node and account limits for streams; 0: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamLimits {
    pub max_duplicate_window_ns: i64,
    /// Upper limit for a stream's `max_bytes`.
    pub max_stream_bytes: i64,
    pub max_bytes_required: bool,
    /// Whether the node is part of a cluster, so that streams can be replicated.
    pub clustered: bool,
}

pub(super) fn invalid_stream_error<T>(reason: impl Into<std::borrow::Cow<'static, str>>) -> Result<T, Error> {
    Err(Error::InvalidStream(reason.into()))
}

pub(super) fn pedantic_error<T>(reason: &'static str) -> Result<T, Error> {
    Err(Error::Pedantic(reason.into()))
}

impl StreamConfig {
    /// Validates the configuration and fills in defaults. With `pedantic`, a value that would be adjusted is an error instead.
    pub fn validate(&mut self, limits: &StreamLimits, pedantic: bool) -> Result<(), Error> {
        self.check_names()?;
        self.fill_replicas(limits.clustered)?;
        self.fill_limits(pedantic)?;
        self.fill_times(limits, pedantic)?;
        self.check_policies()?;
        self.check_counter_settings()?;
        self.fill_delete_markers(pedantic)?;
        self.fill_schedules(pedantic)?;
        self.check_mirror()?;
        self.check_sources()?;
        if self.first_seq > MAX_SEQ {
            return invalid_stream_error(format!("first sequence must be at most {MAX_SEQ}"));
        }
        self.fill_subjects()?;
        if limits.max_bytes_required && self.max_bytes <= 0 {
            return Err(Error::MaxBytesRequired);
        }
        if limits.max_stream_bytes > 0 && self.max_bytes > limits.max_stream_bytes {
            return Err(Error::MaxStreamBytesExceeded);
        }
        self.fill_transforms(pedantic)
    }

    /// Unsets the limits and the duplicate window of a validated configuration if they have their default values.
    #[must_use]
    pub fn without_defaults(mut self, limits: &StreamLimits) -> Self {
        for limit in [
            &mut self.max_msgs,
            &mut self.max_msgs_per_subject,
            &mut self.max_bytes,
            &mut self.max_consumers,
        ] {
            *limit = (*limit).max(0);
        }
        self.max_msg_size = self.max_msg_size.max(0);
        let default_ns = self.default_duplicate_window(limits.max_duplicate_window_ns, false);
        if self.origins().next().is_none() && default_ns == Ok(self.duplicate_window_ns) {
            self.duplicate_window_ns = 0;
        }
        self
    }

    fn check_names(&self) -> Result<(), Error> {
        if !is_valid_name(&self.name) {
            return invalid_stream_error(
                "stream name is required and can not contain '.', '*', '>', '\\', '/'",
            );
        }
        if self.name.len() > MAX_NAME_BYTES {
            return invalid_stream_error(format!(
                "stream name is too long, maximum allowed is {MAX_NAME_BYTES}"
            ));
        }
        if self.description.len() > MAX_DESCRIPTION_BYTES {
            return invalid_stream_error(format!(
                "stream description is too long, maximum allowed is {MAX_DESCRIPTION_BYTES}"
            ));
        }
        if metadata_bytes(&self.metadata) > MAX_METADATA_BYTES {
            return invalid_stream_error(format!(
                "stream metadata exceeds maximum size of {MAX_METADATA_BYTES} bytes"
            ));
        }
        Ok(())
    }

    fn fill_replicas(&mut self, clustered: bool) -> Result<(), Error> {
        if self.num_replicas == 0 {
            self.num_replicas = 1;
        }
        if self.num_replicas > MAX_REPLICAS {
            return invalid_stream_error(format!("maximum replicas is {MAX_REPLICAS}"));
        }
        if self.num_replicas < 0 {
            return Err(Error::ReplicasNegative);
        }
        if self.num_replicas > 1 && !clustered {
            return Err(Error::ReplicasNotSupported);
        }
        Ok(())
    }

    fn fill_limits(&mut self, pedantic: bool) -> Result<(), Error> {
        normalize_limit(&mut self.max_msgs, "max_msgs must be set to -1", pedantic)?;
        normalize_limit(
            &mut self.max_msgs_per_subject,
            "max_msgs_per_subject must be set to -1",
            pedantic,
        )?;
        normalize_limit(&mut self.max_bytes, "max_bytes must be set to -1", pedantic)?;
        let mut max_msg_size = i64::from(self.max_msg_size);
        normalize_limit(&mut max_msg_size, "max_msg_size must be set to -1", pedantic)?;
        self.max_msg_size = self.max_msg_size.max(-1);
        if max_msg_size == -1 {
            self.max_msg_size = -1;
        }
        normalize_limit(
            &mut self.max_consumers,
            "max_consumers must be set to -1",
            pedantic,
        )
    }

    fn fill_times(&mut self, limits: &StreamLimits, pedantic: bool) -> Result<(), Error> {
        if self.max_age_ns < 0 {
            return invalid_stream_error("max age can not be negative");
        }
        if self.max_age_ns != 0 && self.max_age_ns < MIN_DURATION_NS {
            return invalid_stream_error("max age needs to be >= 100ms");
        }
        let limit_ns = limits.max_duplicate_window_ns;
        if self.duplicate_window_ns == 0 && self.origins().next().is_none() {
            self.duplicate_window_ns = self.default_duplicate_window(limit_ns, pedantic)?;
        }
        let window_ns = self.duplicate_window_ns;
        if window_ns < 0 {
            return invalid_stream_error("duplicates window can not be negative");
        }
        if self.max_age_ns != 0 && window_ns > self.max_age_ns {
            return invalid_stream_error("duplicates window can not be larger then max age");
        }
        if limit_ns > 0 && window_ns > limit_ns {
            return invalid_stream_error(format!(
                "duplicates window can not be larger then server limit of {:?}",
                Duration::from_nanos(limit_ns.unsigned_abs())
            ));
        }
        if window_ns != 0 && window_ns < MIN_DURATION_NS {
            return invalid_stream_error("duplicates window needs to be >= 100ms");
        }
        Ok(())
    }

    fn default_duplicate_window(&self, limit_ns: i64, pedantic: bool) -> Result<i64, Error> {
        let mut window_ns = DEFAULT_DUPLICATE_WINDOW_NS;
        if limit_ns > 0 && window_ns > limit_ns {
            if pedantic {
                return pedantic_error("duplicate window limits are higher than current limits");
            }
            window_ns = limit_ns;
        }
        if self.max_age_ns != 0 && self.max_age_ns < window_ns {
            if pedantic {
                return pedantic_error("duplicate window cannot be bigger than max age");
            }
            window_ns = self.max_age_ns;
        }
        Ok(window_ns)
    }

    fn check_policies(&self) -> Result<(), Error> {
        if self.deny_purge && self.allow_rollup {
            return invalid_stream_error("roll-ups require the purge permission");
        }
        if self.discard_new_per_subject {
            if self.discard != Discard::New {
                return invalid_stream_error("discard new per subject requires discard new policy to be set");
            }
            if self.max_msgs_per_subject <= 0 {
                return invalid_stream_error("discard new per subject requires max msgs per subject > 0");
            }
        }
        if self.persist_mode == PersistMode::Async {
            if self.storage != Storage::File {
                return invalid_stream_error("async persist mode is only supported on file storage");
            }
            if self.num_replicas > 1 {
                return invalid_stream_error("async persist mode is not supported on replicated streams");
            }
            if self.allow_atomic {
                return invalid_stream_error("async persist mode is not supported with atomic batch publish");
            }
        }
        Ok(())
    }

    fn check_counter_settings(&self) -> Result<(), Error> {
        let conflicts = [
            (
                self.discard == Discard::New,
                "counter stream cannot use discard new",
            ),
            (
                self.allow_msg_ttl || self.subject_delete_marker_ttl_ns > 0,
                "counter stream cannot use message TTLs",
            ),
            (
                self.allow_msg_schedules,
                "counter stream cannot use message schedules",
            ),
            (
                self.retention != Retention::Limits,
                "counter stream can only use limits retention",
            ),
        ];
        match conflicts.into_iter().find(|(is_set, _)| *is_set) {
            Some((_, reason)) if self.allow_msg_counter && !self.sealed => invalid_stream_error(reason),
            _ => Ok(()),
        }
    }

    fn fill_delete_markers(&mut self, pedantic: bool) -> Result<(), Error> {
        match self.subject_delete_marker_ttl_ns {
            ..0 => invalid_stream_error("subject delete marker TTL must not be negative"),
            0 => Ok(()),
            1..MIN_MARKER_TTL_NS => {
                invalid_stream_error("subject delete marker TTL must be at least 1 second")
            }
            _ if pedantic && !self.allow_msg_ttl => {
                invalid_stream_error("subject delete marker cannot be set if message TTLs are disabled")
            }
            _ => {
                self.allow_msg_ttl = true;
                self.require_rollups("subject delete marker", pedantic)
            }
        }
    }

    fn fill_schedules(&mut self, pedantic: bool) -> Result<(), Error> {
        if !self.allow_msg_schedules {
            return Ok(());
        }
        if self.discard == Discard::New && !self.sealed {
            return invalid_stream_error("message scheduling cannot use discard new");
        }
        self.require_rollups("message scheduling", pedantic)
    }

    fn require_rollups(&mut self, feature: &str, pedantic: bool) -> Result<(), Error> {
        if self.allow_rollup || self.sealed {
            return Ok(());
        }
        if pedantic {
            return invalid_stream_error(format!("{feature} cannot be set if roll-ups are disabled"));
        }
        (self.allow_rollup, self.deny_purge) = (true, false);
        Ok(())
    }

    fn fill_subjects(&mut self) -> Result<(), Error> {
        let captures = self
            .metadata
            .get(CAPTURES_KEY)
            .is_none_or(|value| &**value != CAPTURES_NOTHING);
        // Messages captured from the stream's own subjects would bypass the Kafka topic's schema validation.
        let is_validation =
            |key: &str| key.starts_with("kafka.confluent.") && key.ends_with(".schema.validation");
        if (captures || !self.subjects.is_empty() || self.origins().next().is_some())
            && self.metadata.keys().any(|key| is_validation(key))
        {
            return invalid_stream_error(
                "a stream with subjects cannot validate schemas: use a topic with mainstem.from",
            );
        }
        if self.subjects.is_empty() {
            if captures && self.origins().next().is_none() {
                self.subjects.push(self.name.clone());
            }
            return Ok(());
        }
        if self.subjects.len() > MAX_SUBJECTS {
            return invalid_stream_error(format!("too many subjects, maximum allowed is {MAX_SUBJECTS}"));
        }
        for (at, subject) in self.subjects.iter().enumerate() {
            let bytes = subject.as_bytes();
            if !matching::is_valid_filter(bytes) {
                return invalid_stream_error("invalid subject");
            }
            if !self.no_ack {
                self.check_reserved(bytes)?;
            }
            if let Some(other) = self.subjects[at + 1..]
                .iter()
                .find(|other| matching::collide(other.as_bytes(), bytes))
            {
                return invalid_stream_error(format!("subject {subject:?} overlaps with {other:?}"));
            }
        }
        Ok(())
    }

    fn check_reserved(&self, subject: &[u8]) -> Result<(), Error> {
        if subject == b">" {
            return invalid_stream_error("capturing all subjects requires no-ack to be true");
        }
        let api = [&b"$JS.>"[..], b"$JSC.>", b"$NRG.>"];
        if api.iter().any(|space| matching::collide(subject, space))
            && !matching::is_subset(subject, b"$JS.EVENT.>")
        {
            return invalid_stream_error(
                "subjects that overlap with jetstream api require no-ack to be true",
            );
        }
        if matching::collide(subject, b"$SYS.>") && !matching::is_subset(subject, b"$SYS.ACCOUNT.>") {
            return invalid_stream_error("subjects that overlap with system api require no-ack to be true");
        }
        Ok(())
    }
}

/// Normalizes 0 and values below -1 to -1, which means unlimited.
fn normalize_limit(value: &mut i64, reason: &'static str, pedantic: bool) -> Result<(), Error> {
    if pedantic && *value < -1 {
        return pedantic_error(reason);
    }
    if *value == 0 || *value < -1 {
        *value = -1;
    }
    Ok(())
}

/// Checks that a stream may be updated from `old` to the already [validated](StreamConfig::validate) `new`. If `new` is sealed,
/// also applies the settings that this implies.
pub fn check_stream_update(old: &StreamConfig, new: &mut StreamConfig) -> Result<(), Error> {
    if new.name != old.name {
        return invalid_stream_error("stream configuration name must match original");
    }
    if new.storage != old.storage {
        return invalid_stream_error("stream configuration update can not change storage type");
    }
    let work_queue = [old.retention, new.retention].contains(&Retention::WorkQueue);
    if new.retention != old.retention && work_queue {
        return invalid_stream_error(
            "stream configuration update can not change retention policy to/from workqueue",
        );
    }
    if old.sealed && !new.sealed {
        return invalid_stream_error("stream configuration update can not unseal a sealed stream");
    }
    if old.deny_delete && !new.deny_delete {
        return invalid_stream_error("stream configuration update can not cancel deny message deletes");
    }
    if old.deny_purge && !new.deny_purge {
        return invalid_stream_error("stream configuration update can not cancel deny purge");
    }
    check_feature_update(old, new)?;
    if old.persist_mode != new.persist_mode {
        return invalid_stream_error("stream configuration update can not change persist mode");
    }
    if new.sealed {
        new.max_age_ns = 0;
        new.discard = Discard::New;
        new.deny_delete = true;
        new.deny_purge = true;
        new.allow_rollup = false;
    }
    Ok(())
}

fn check_feature_update(old: &StreamConfig, new: &StreamConfig) -> Result<(), Error> {
    // Removing the mirror promotes the stream.
    if new.mirror.is_some() && new.mirror != old.mirror {
        return Err(Error::api(
            400,
            10055,
            "stream mirror configuration can not be updated",
        ));
    }
    if old.allow_msg_ttl && !new.allow_msg_ttl {
        return invalid_stream_error("message TTL status can not be disabled");
    }
    if old.allow_msg_counter != new.allow_msg_counter {
        return invalid_stream_error("stream configuration update can not change message counter setting");
    }
    if old.allow_msg_schedules && !new.allow_msg_schedules {
        return invalid_stream_error("message schedules can not be disabled");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_may_have_no_subjects() {
        let mut config = StreamConfig {
            name: "S".into(),
            ..StreamConfig::default()
        };
        let mut silent = config.clone();
        silent.metadata = [(CAPTURES_KEY.into(), CAPTURES_NOTHING.into())].into();
        for (config, captured) in [(&mut config, 1), (&mut silent, 0)] {
            assert_eq!(config.validate(&StreamLimits::default(), false), Ok(()));
            assert_eq!(config.subjects.len(), captured);
        }
    }

    #[test]
    fn subject_count_is_limited() {
        let mut config = StreamConfig {
            name: "S".into(),
            subjects: (0..=MAX_SUBJECTS)
                .map(|number| format!("a.{number}").into())
                .collect(),
            ..StreamConfig::default()
        };
        assert!(config.validate(&StreamLimits::default(), false).is_err());
        config.subjects.pop();
        assert_eq!(config.validate(&StreamLimits::default(), false), Ok(()));
    }
}
