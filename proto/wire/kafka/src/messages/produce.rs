//! Produce requests and responses. A request borrows its records from the frame.

use super::messages;
use crate::codec::{Malformed, Reader};
use crate::error::ErrorCode;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProduceRequest<'a> {
    pub transactional_id: Option<&'a str>,
    /// -1: wait for all in-sync replicas; 1: wait for the leader; 0: send no response.
    pub acks: i16,
    pub timeout_ms: i32,
    pub topics: Vec<ProduceTopic<'a>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProduceTopic<'a> {
    pub name: &'a str,
    pub partitions: Vec<ProducePartition<'a>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducePartition<'a> {
    pub partition: i32,
    pub records: &'a [u8],
}

impl<'a> ProduceRequest<'a> {
    /// # Errors
    /// The request is malformed.
    pub fn read(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let transactional_id = match reader.version {
            3.. => reader.string()?,
            _ => None,
        };
        let acks = i16::from_be_bytes(reader.array()?);
        let timeout_ms = i32::from_be_bytes(reader.array()?);
        let topics = reader.list(|reader| {
            let name = reader.string()?.ok_or(Malformed::Length)?;
            let partitions = reader.list(|reader| {
                let partition = i32::from_be_bytes(reader.array()?);
                let records = reader.bytes()?.unwrap_or_default();
                reader.end()?;
                Ok(ProducePartition { partition, records })
            })?;
            reader.end()?;
            Ok(ProduceTopic {
                name,
                partitions: partitions.ok_or(Malformed::Length)?,
            })
        })?;
        reader.end()?;
        Ok(Self {
            transactional_id,
            acks,
            timeout_ms,
            topics: topics.ok_or(Malformed::Length)?,
        })
    }
}

messages! {
    ProduceResponse {
        topics: Vec<ProducedTopic> [0..],
        throttle_ms: i32 [1..],
    }

    ProducedTopic {
        name: String [0..],
        partitions: Vec<ProducedPartition> [0..],
    }

    ProducedPartition {
        partition: i32 [0..],
        error: ErrorCode [0..],
        /// Offset of the first record; -1 if nothing was stored.
        offset: i64 [0..] or -1,
        /// -1 if the records keep their producer's timestamps (`CreateTime`).
        append_time_ms: i64 [2..] or -1,
        log_start: i64 [5..] or -1,
        record_errors: Vec<RecordError> [8..],
        error_message: Option<String> [8..],
    }

    RecordError {
        index: i32 [0..],
        error_message: Option<String> [0..],
    }
}
