//! The persisted encoding of configurations: a version, then the fields in order.

use mainstem_record::{Reader, Truncated, Writer};

use super::{
    AckPolicy, Compression, ConsumerConfig, DeliverPolicy, Discard, Metadata, PersistMode, PriorityPolicy,
    ReplayPolicy, Retention, Storage, StreamConfig, StreamConsumerLimits, StreamPlacement,
};

/// Version 2 added a stream's `compression` and a consumer's `is_unnamed`.
const VERSION: u8 = 2;

/// Version 3 added a stream's placement. It is written only for streams that have one.
const PLACEMENT_VERSION: u8 = 3;

/// Encoding version 4 added the settings of cluster format version 5. It is written only for streams and consumers that use one.
const FEATURES_VERSION: u8 = 4;

/// Error from decoding a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidConfig {
    #[error("unknown version {0}")]
    Version(u8),
    #[error("unknown field value")]
    Value,
    #[error(transparent)]
    Truncated(#[from] Truncated),
}

pub(super) type DecodeResult<T> = Result<T, InvalidConfig>;

fn read_version(reader: &mut Reader<'_>) -> DecodeResult<u8> {
    match reader.u8()? {
        version @ 1..=FEATURES_VERSION => Ok(version),
        other => Err(InvalidConfig::Version(other)),
    }
}

pub(super) fn read_text(reader: &mut Reader<'_>) -> DecodeResult<Box<str>> {
    std::str::from_utf8(reader.bytes()?)
        .map(Box::from)
        .map_err(|_| InvalidConfig::Value)
}

pub(super) fn read_list<T>(
    reader: &mut Reader<'_>,
    mut item: impl FnMut(&mut Reader<'_>) -> DecodeResult<T>,
) -> DecodeResult<Vec<T>> {
    let count = reader.varint()?;
    (0..count).map(|_| item(reader)).collect()
}

pub(super) fn read_flag(reader: &mut Reader<'_>) -> DecodeResult<bool> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(InvalidConfig::Value),
    }
}

fn narrow_to_i32(value: i64) -> DecodeResult<i32> {
    i32::try_from(value).map_err(|_| InvalidConfig::Value)
}

fn put_list(out: &mut Vec<u8>, items: &[Box<str>]) {
    out.put_varint(items.len() as u64);
    for item in items {
        out.put_bytes(item.as_bytes());
    }
}

fn put_metadata(out: &mut Vec<u8>, metadata: &Metadata) {
    out.put_varint(metadata.len() as u64);
    for (key, value) in metadata {
        out.put_bytes(key.as_bytes());
        out.put_bytes(value.as_bytes());
    }
}

fn read_metadata(reader: &mut Reader<'_>) -> DecodeResult<Metadata> {
    let count = reader.varint()?;
    (0..count)
        .map(|_| Ok((read_text(reader)?, read_text(reader)?)))
        .collect()
}

/// An enum that is encoded as one byte.
trait ByteEnum: Copy + PartialEq + 'static {
    /// All variants. A variant's index here is its encoding.
    const ALL: &'static [Self];

    fn put(self, out: &mut Vec<u8>) {
        let byte = Self::ALL
            .iter()
            .position(|value| *value == self)
            .unwrap_or_default();
        out.put_u8(byte as u8);
    }

    fn get(reader: &mut Reader<'_>) -> DecodeResult<Self> {
        let byte = reader.u8()?;
        Self::ALL
            .get(usize::from(byte))
            .copied()
            .ok_or(InvalidConfig::Value)
    }
}

impl ByteEnum for Retention {
    const ALL: &'static [Self] = &[Self::Limits, Self::Interest, Self::WorkQueue];
}
impl ByteEnum for Storage {
    const ALL: &'static [Self] = &[Self::File, Self::Memory];
}
impl ByteEnum for Discard {
    const ALL: &'static [Self] = &[Self::Old, Self::New];
}
impl ByteEnum for PersistMode {
    const ALL: &'static [Self] = &[Self::Default, Self::Async];
}
impl ByteEnum for Compression {
    const ALL: &'static [Self] = &[Self::None, Self::S2];
}
impl ByteEnum for DeliverPolicy {
    const ALL: &'static [Self] = &[
        Self::All,
        Self::Last,
        Self::New,
        Self::ByStartSequence,
        Self::ByStartTime,
        Self::LastPerSubject,
    ];
}
impl ByteEnum for AckPolicy {
    const ALL: &'static [Self] = &[Self::None, Self::All, Self::Explicit, Self::FlowControl];
}

impl ByteEnum for PriorityPolicy {
    const ALL: &'static [Self] = &[Self::None, Self::Overflow, Self::PinnedClient, Self::Prioritized];
}
impl ByteEnum for ReplayPolicy {
    const ALL: &'static [Self] = &[Self::Instant, Self::Original];
}

impl StreamConfig {
    /// Appends the encoded configuration to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let has_features = self.needs_features_version();
        out.put_u8(match self.placement {
            _ if has_features => FEATURES_VERSION,
            Some(_) => PLACEMENT_VERSION,
            None => VERSION,
        });
        out.put_bytes(self.name.as_bytes());
        out.put_bytes(self.description.as_bytes());
        put_list(out, &self.subjects);
        self.retention.put(out);
        for limit in [
            self.max_consumers,
            self.max_msgs,
            self.max_bytes,
            self.max_age_ns,
            self.max_msgs_per_subject,
            i64::from(self.max_msg_size),
        ] {
            out.put_signed(limit);
        }
        self.discard.put(out);
        out.put_u8(self.discard_new_per_subject.into());
        self.storage.put(out);
        out.put_signed(i64::from(self.num_replicas));
        out.put_u8(self.no_ack.into());
        out.put_signed(self.duplicate_window_ns);
        out.put_varint(self.first_seq);
        for flag in [
            self.allow_direct,
            self.mirror_direct,
            self.sealed,
            self.deny_delete,
            self.deny_purge,
            self.allow_rollup,
        ] {
            out.put_u8(flag.into());
        }
        out.put_signed(self.consumer_limits.inactive_threshold_ns);
        out.put_signed(self.consumer_limits.max_ack_pending);
        self.persist_mode.put(out);
        put_metadata(out, &self.metadata);
        self.compression.put(out);
        if has_features {
            out.put_u8(self.placement.is_some().into());
        }
        if let Some(placement) = &self.placement {
            out.put_bytes(placement.cluster.as_bytes());
            put_list(out, &placement.tags);
        }
        if has_features {
            self.encode_features(out);
        }
    }

    /// Decodes a configuration and advances `reader` past it.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidConfig> {
        let version = read_version(reader)?;
        let config = Self {
            name: read_text(reader)?,
            description: read_text(reader)?,
            subjects: read_list(reader, read_text)?,
            retention: ByteEnum::get(reader)?,
            max_consumers: reader.signed()?,
            max_msgs: reader.signed()?,
            max_bytes: reader.signed()?,
            max_age_ns: reader.signed()?,
            max_msgs_per_subject: reader.signed()?,
            max_msg_size: narrow_to_i32(reader.signed()?)?,
            discard: ByteEnum::get(reader)?,
            discard_new_per_subject: read_flag(reader)?,
            storage: ByteEnum::get(reader)?,
            num_replicas: narrow_to_i32(reader.signed()?)?,
            no_ack: read_flag(reader)?,
            duplicate_window_ns: reader.signed()?,
            first_seq: reader.varint()?,
            allow_direct: read_flag(reader)?,
            mirror_direct: read_flag(reader)?,
            sealed: read_flag(reader)?,
            deny_delete: read_flag(reader)?,
            deny_purge: read_flag(reader)?,
            allow_rollup: read_flag(reader)?,
            consumer_limits: StreamConsumerLimits {
                inactive_threshold_ns: reader.signed()?,
                max_ack_pending: reader.signed()?,
            },
            persist_mode: ByteEnum::get(reader)?,
            metadata: read_metadata(reader)?,
            compression: match version {
                1 => Compression::None,
                _ => ByteEnum::get(reader)?,
            },
            placement: if version == PLACEMENT_VERSION || (version == FEATURES_VERSION && read_flag(reader)?)
            {
                Some(StreamPlacement {
                    cluster: read_text(reader)?,
                    tags: read_list(reader, read_text)?,
                })
            } else {
                None
            },
            ..Self::default()
        };
        match version {
            FEATURES_VERSION => config.decode_features(reader),
            _ => Ok(config),
        }
    }
}

impl ConsumerConfig {
    /// Appends the encoded configuration to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let has_features = self.needs_features_version();
        out.put_u8(if has_features { FEATURES_VERSION } else { VERSION });
        out.put_bytes(self.durable.as_bytes());
        out.put_bytes(self.name.as_bytes());
        out.put_bytes(self.description.as_bytes());
        self.deliver_policy.put(out);
        out.put_varint(self.opt_start_seq);
        out.put_u8(self.opt_start_time_ns.is_some().into());
        out.put_signed(self.opt_start_time_ns.unwrap_or_default());
        self.ack_policy.put(out);
        out.put_signed(self.ack_wait_ns);
        out.put_signed(self.max_deliver);
        out.put_varint(self.backoff_ns.len() as u64);
        for backoff in &self.backoff_ns {
            out.put_signed(*backoff);
        }
        out.put_bytes(self.filter_subject.as_bytes());
        put_list(out, &self.filter_subjects);
        self.replay_policy.put(out);
        out.put_varint(self.rate_limit_bits_per_s);
        out.put_bytes(self.sample_freq.as_bytes());
        out.put_signed(self.max_waiting);
        out.put_signed(self.max_ack_pending);
        out.put_u8(self.flow_control.into());
        out.put_u8(self.headers_only.into());
        out.put_signed(self.max_batch);
        out.put_signed(self.max_expires_ns);
        out.put_signed(self.max_bytes);
        out.put_bytes(self.deliver_subject.as_bytes());
        out.put_bytes(self.deliver_group.as_bytes());
        out.put_signed(self.idle_heartbeat_ns);
        out.put_signed(self.inactive_threshold_ns);
        out.put_signed(i64::from(self.num_replicas));
        out.put_u8(self.mem_storage.into());
        put_metadata(out, &self.metadata);
        out.put_u8(self.is_unnamed.into());
        if has_features {
            out.put_varint(self.pause_until_ns);
            put_list(out, &self.priority_groups);
            self.priority_policy.put(out);
            out.put_signed(self.priority_timeout_ns);
            out.put_u8(self.direct.into());
            out.put_u8(self.sourcing.into());
        }
    }

    /// Decodes a configuration and advances `reader` past it.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidConfig> {
        let version = read_version(reader)?;
        let config = Self {
            durable: read_text(reader)?,
            name: read_text(reader)?,
            description: read_text(reader)?,
            deliver_policy: ByteEnum::get(reader)?,
            opt_start_seq: reader.varint()?,
            opt_start_time_ns: {
                let is_set = read_flag(reader)?;
                is_set.then_some(reader.signed()?)
            },
            ack_policy: ByteEnum::get(reader)?,
            ack_wait_ns: reader.signed()?,
            max_deliver: reader.signed()?,
            backoff_ns: read_list(reader, |reader| Ok(reader.signed()?))?,
            filter_subject: read_text(reader)?,
            filter_subjects: read_list(reader, read_text)?,
            replay_policy: ByteEnum::get(reader)?,
            rate_limit_bits_per_s: reader.varint()?,
            sample_freq: read_text(reader)?,
            max_waiting: reader.signed()?,
            max_ack_pending: reader.signed()?,
            flow_control: read_flag(reader)?,
            headers_only: read_flag(reader)?,
            max_batch: reader.signed()?,
            max_expires_ns: reader.signed()?,
            max_bytes: reader.signed()?,
            deliver_subject: read_text(reader)?,
            deliver_group: read_text(reader)?,
            idle_heartbeat_ns: reader.signed()?,
            inactive_threshold_ns: reader.signed()?,
            num_replicas: narrow_to_i32(reader.signed()?)?,
            mem_storage: read_flag(reader)?,
            metadata: read_metadata(reader)?,
            is_unnamed: version > 1 && read_flag(reader)?,
            ..Self::default()
        };
        if version < FEATURES_VERSION {
            return Ok(config);
        }
        Ok(Self {
            pause_until_ns: reader.varint()?,
            priority_groups: read_list(reader, read_text)?,
            priority_policy: ByteEnum::get(reader)?,
            priority_timeout_ns: reader.signed()?,
            direct: read_flag(reader)?,
            sourcing: read_flag(reader)?,
            ..config
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placement_round_trips() {
        for tags in [vec![], vec!["az:1".into(), "ssd".into()]] {
            let stream = StreamConfig {
                name: "S".into(),
                placement: Some(StreamPlacement {
                    cluster: "c".into(),
                    tags,
                }),
                ..StreamConfig::default()
            };
            let mut bytes = Vec::new();
            stream.encode(&mut bytes);
            assert_eq!(StreamConfig::decode(&mut Reader::new(&bytes)), Ok(stream));
        }
    }

    #[test]
    fn version_1_decodes_with_defaults_for_later_fields() {
        let stream = StreamConfig {
            name: "S".into(),
            ..StreamConfig::default()
        };
        let consumer = ConsumerConfig {
            name: "c".into(),
            ..ConsumerConfig::default()
        };
        let mut stream_bytes = Vec::new();
        let mut consumer_bytes = Vec::new();
        stream.encode(&mut stream_bytes);
        consumer.encode(&mut consumer_bytes);
        for bytes in [&mut stream_bytes, &mut consumer_bytes] {
            bytes[0] = 1;
            bytes.pop();
        }
        assert_eq!(StreamConfig::decode(&mut Reader::new(&stream_bytes)), Ok(stream));
        assert_eq!(
            ConsumerConfig::decode(&mut Reader::new(&consumer_bytes)),
            Ok(consumer)
        );
    }
}
