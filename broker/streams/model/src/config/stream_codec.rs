//! Encodes the stream settings that format 5 added. They follow the older fields.

use mainstem_record::{Reader, Writer};

use super::codec::{DecodeResult, read_flag, read_list, read_text};
use super::{ExternalStream, Republish, SourceConsumer, StreamConfig, StreamSource, SubjectTransform};

/// Encodes a list. Also used for an `Option`, as a list of at most one item.
fn put_each<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    out.put_varint(items.len() as u64);
    for item in items {
        put(out, item);
    }
}

fn read_optional<T>(
    reader: &mut Reader<'_>,
    item: impl FnOnce(&mut Reader<'_>) -> DecodeResult<T>,
) -> DecodeResult<Option<T>> {
    read_flag(reader)?.then(|| item(reader)).transpose()
}

fn put_pair(out: &mut Vec<u8>, first: &str, second: &str) {
    out.put_bytes(first.as_bytes());
    out.put_bytes(second.as_bytes());
}

fn put_transform(out: &mut Vec<u8>, transform: &SubjectTransform) {
    put_pair(out, transform.src(), transform.dest());
}

fn read_transform(reader: &mut Reader<'_>) -> DecodeResult<SubjectTransform> {
    Ok(SubjectTransform::new(read_text(reader)?, read_text(reader)?))
}

fn put_source(out: &mut Vec<u8>, source: &StreamSource) {
    put_pair(out, &source.name, &source.filter_subject);
    out.put_varint(source.opt_start_seq);
    put_each(out, source.opt_start_time_ns.as_slice(), |out, time| {
        out.put_signed(*time)
    });
    put_each(out, &source.subject_transforms, put_transform);
    put_each(out, source.external.as_slice(), |out, external| {
        put_pair(out, &external.api, &external.deliver);
    });
    put_each(out, source.consumer.as_slice(), |out, consumer| {
        put_pair(out, &consumer.name, &consumer.deliver_subject);
    });
}

fn read_source(reader: &mut Reader<'_>) -> DecodeResult<StreamSource> {
    Ok(StreamSource {
        name: read_text(reader)?,
        filter_subject: read_text(reader)?,
        opt_start_seq: reader.varint()?,
        opt_start_time_ns: read_optional(reader, |reader| Ok(reader.signed()?))?,
        subject_transforms: read_list(reader, read_transform)?,
        external: read_optional(reader, |reader| {
            Ok(ExternalStream {
                api: read_text(reader)?,
                deliver: read_text(reader)?,
            })
        })?,
        consumer: read_optional(reader, |reader| {
            Ok(SourceConsumer {
                name: read_text(reader)?,
                deliver_subject: read_text(reader)?,
            })
        })?,
    })
}

impl StreamConfig {
    pub(super) fn encode_features(&self, out: &mut Vec<u8>) {
        put_each(out, self.mirror.as_slice(), |out, mirror| put_source(out, mirror));
        put_each(out, &self.sources, put_source);
        put_each(out, self.subject_transform.as_slice(), put_transform);
        put_each(out, self.republish.as_slice(), |out, republish| {
            put_transform(out, &republish.transform);
            out.put_u8(republish.headers_only.into());
        });
        out.put_bytes(self.owner.as_bytes());
        out.put_signed(self.subject_delete_marker_ttl_ns);
        for flag in [
            self.allow_msg_ttl,
            self.allow_msg_counter,
            self.allow_atomic,
            self.allow_msg_schedules,
            self.allow_batched,
        ] {
            out.put_u8(flag.into());
        }
    }

    pub(super) fn decode_features(self, reader: &mut Reader<'_>) -> DecodeResult<Self> {
        Ok(Self {
            mirror: read_optional(reader, read_source)?.map(Box::new),
            sources: read_list(reader, read_source)?,
            subject_transform: read_optional(reader, read_transform)?,
            republish: read_optional(reader, |reader| {
                Ok(Republish {
                    transform: read_transform(reader)?,
                    headers_only: read_flag(reader)?,
                })
            })?,
            owner: read_text(reader)?,
            subject_delete_marker_ttl_ns: reader.signed()?,
            allow_msg_ttl: read_flag(reader)?,
            allow_msg_counter: read_flag(reader)?,
            allow_atomic: read_flag(reader)?,
            allow_msg_schedules: read_flag(reader)?,
            allow_batched: read_flag(reader)?,
            ..self
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::StreamPlacement;

    #[test]
    fn features_round_trip_and_truncation_is_detected() {
        let transform = SubjectTransform::new("a.*", "b.$1");
        let source = StreamSource {
            name: "O".into(),
            opt_start_seq: 7,
            opt_start_time_ns: Some(9),
            filter_subject: "f".into(),
            subject_transforms: vec![transform.clone()],
            external: Some(ExternalStream {
                api: "a".into(),
                deliver: "d".into(),
            }),
            consumer: Some(SourceConsumer {
                name: "c".into(),
                deliver_subject: "s".into(),
            }),
        };
        let mut config = StreamConfig {
            mirror: Some(Box::new(source.clone())),
            sources: vec![StreamSource::default(), source],
            subject_transform: Some(transform.clone()),
            republish: Some(Republish {
                transform,
                headers_only: true,
            }),
            owner: "alice".into(),
            subject_delete_marker_ttl_ns: 5,
            allow_msg_ttl: true,
            allow_atomic: true,
            ..StreamConfig::default()
        };
        for placement in [None, Some(StreamPlacement::default())] {
            config.placement = placement;
            let mut bytes = Vec::new();
            config.encode(&mut bytes);
            assert_eq!(
                StreamConfig::decode(&mut Reader::new(&bytes)).as_ref(),
                Ok(&config)
            );
            assert!(
                (0..bytes.len()).all(|end| StreamConfig::decode(&mut Reader::new(&bytes[..end])).is_err())
            );
        }
    }
}
