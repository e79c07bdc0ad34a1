//! Writes numbered records to a single-partition topic, and checks every byte of those that it reads. Requests name their offsets
//! and expose their error codes. The broker must not require a login.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};

use super::records::put_length;
use super::{
    Api, CREATE_TOPICS, FETCH, INCREMENTAL_ALTER_CONFIGS, INIT_PRODUCER_ID, NULL, ONE_ITEM, PRODUCE,
    TIMEOUT_MS, encode_partition_0, encode_string, skip,
};
use crate::backoff::Backoff;
use crate::cursor::Cursor;
use crate::deadline::Deadline;
use crate::kafka;
use crate::protocols::{RETRY_INTERVAL, pause};
use crate::random::Random;
use crate::server::{Server, WAIT_TIMEOUT};

const LIST_OFFSETS: Api = (2, 1);
const FIND_COORDINATOR: Api = (10, 1);
const DELETE_TOPICS: Api = (20, 1);
const DELETE_RECORDS: Api = (21, 0);
const ADD_PARTITIONS_TO_TXN: Api = (24, 0);
const END_TXN: Api = (26, 0);

/// Attributes of a batch.
const TRANSACTIONAL: u16 = 0x10;
const CONTROL: u16 = 0x20;

/// The timestamp of record 0. Each further record is a millisecond later.
pub const FIRST_TIME_MS: i64 = 1_700_000_000_000;
const BATCH_RECORDS: u64 = 16;
const NUMBER_DIGITS: usize = 10;
const FETCH_BYTES: i32 = 4 << 20;
const FETCH_WAIT_MS: i32 = 500;

/// Random letters, so that values take as much space on a disk as in a request.
static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let bytes = Random::new(1).bytes(256 << 10);
    bytes.into_iter().map(|byte| b'a' + byte % 26).collect()
});

/// Returns the value of a record: its number in ten digits, and letters up to `size` bytes.
#[must_use]
pub fn value(number: u64, size: usize) -> Vec<u8> {
    let start = number as usize * size % (FILLER.len() - size);
    let digits = format!("{number:0NUMBER_DIGITS$}");
    [digits.as_bytes(), &FILLER[start + NUMBER_DIGITS..start + size]].concat()
}

/// Returns the number in a [`value`].
///
/// # Errors
/// Any byte differs from that record's value.
pub fn number_of(bytes: &[u8]) -> Result<u64> {
    let digits = bytes.get(..NUMBER_DIGITS).context("a short value")?;
    let number: u64 = std::str::from_utf8(digits)?.parse()?;
    ensure!(bytes == value(number, bytes.len()), "record {number} is damaged");
    Ok(number)
}

/// The error code of a response. A failed request of a [`Topic`] can be downcast to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErrorCode(pub i16);

impl ErrorCode {
    pub const NONE: Self = Self(0);
    pub const OFFSET_OUT_OF_RANGE: Self = Self(1);
    pub const TOPIC_ALREADY_EXISTS: Self = Self(36);
    pub const INVALID_CONFIG: Self = Self(40);
    pub const KAFKA_STORAGE_ERROR: Self = Self(56);

    /// Includes `INVALID_REPLICATION_FACTOR`, which a cluster answers while it forms.
    fn is_retriable(self) -> bool {
        matches!(self.0, 3 | 5..=7 | 14..=16 | 19 | 20 | 38 | 41 | 51 | 56)
    }

    fn check(self) -> Result<()> {
        ensure!(self == Self::NONE, self);
        Ok(())
    }
}

impl std::fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Kafka error {}", self.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub offset: u64,
    pub number: u64,
}

/// One partition of a Fetch response.
#[derive(Debug)]
pub struct Fetched {
    pub code: ErrorCode,
    pub records: Vec<Record>,
}

#[derive(Clone, Copy)]
struct Producer {
    /// The ID and the epoch, as requests encode them.
    identity: [u8; 10],
    next_sequence: i32,
}

/// A client of one topic. After a lost connection or a retriable error, it repeats its request at the next broker.
pub struct Topic {
    pub name: String,
    /// The size of the values that this client produces: 1 KiB unless changed, and at most 64 KiB.
    pub value_bytes: usize,
    /// The first is the one in use.
    brokers: Vec<SocketAddr>,
    connection: Option<kafka::Client>,
    producer: Option<Producer>,
}

impl Topic {
    pub fn open(nodes: &[Server], name: &str) -> Result<Self> {
        Ok(Self {
            name: name.to_owned(),
            value_bytes: 1024,
            brokers: kafka::addresses(nodes)?,
            connection: None,
            producer: None,
        })
    }

    /// Creates a topic with a replica on each of `nodes`.
    pub fn create(nodes: &[Server], name: &str, settings: &[(&str, &str)]) -> Result<Self> {
        let mut topic = Self::open(nodes, name)?;
        let replicas = (nodes.len() as i16).to_be_bytes();
        // One partition, no assignments, and not only validated.
        let configs = encode_settings(settings, &[]);
        let request = [
            ONE_ITEM,
            &encode_string(name),
            ONE_ITEM,
            &replicas,
            &[0; 4],
            &configs,
            TIMEOUT_MS,
            &[0],
        ];
        match topic.request(CREATE_TOPICS, &request, 10 + name.len()) {
            // An earlier attempt may have succeeded.
            Err(error) if error.downcast_ref::<ErrorCode>() != Some(&ErrorCode::TOPIC_ALREADY_EXISTS) => {
                Err(error)
            }
            _ => Ok(topic),
        }
    }

    pub fn configure(&mut self, settings: &[(&str, &str)]) -> Result<()> {
        // The resource type is a topic, and each operation is SET.
        let configs = encode_settings(settings, &[0]);
        let request = [ONE_ITEM, &[2], &encode_string(&self.name), &configs, &[0]];
        self.request(INCREMENTAL_ALTER_CONFIGS, &request, 8).map(drop)
    }

    pub fn delete(&mut self) -> Result<()> {
        let request = [ONE_ITEM, &encode_string(&self.name), TIMEOUT_MS];
        self.request(DELETE_TOPICS, &request, 10 + self.name.len())
            .map(drop)
    }

    pub fn delete_records_before(&mut self, offset: u64) -> Result<()> {
        let partition = encode_partition_0(&self.name);
        let request = [partition.as_slice(), &offset.to_be_bytes(), TIMEOUT_MS];
        self.request(DELETE_RECORDS, &request, 26 + self.name.len())
            .map(drop)
    }

    /// Returns the first offset whose timestamp is at least `time_ms`.
    pub fn offset_at(&mut self, time_ms: i64) -> Result<u64> {
        let request = [
            NULL,
            NULL,
            &encode_partition_0(&self.name),
            &time_ms.to_be_bytes(),
        ];
        let rest = self.request(LIST_OFFSETS, &request, 14 + self.name.len())?;
        skip(&rest, 8)?.number(8)
    }

    pub fn start_offset(&mut self) -> Result<u64> {
        self.offset_at(-2)
    }

    /// Stores each of the records exactly once.
    pub fn produce(&mut self, numbers: Range<u64>) -> Result<()> {
        self.produce_as(NULL, 0, numbers)
    }

    /// Produces records in a transaction, and commits or aborts it. Needs a standalone node, and a client that has not used
    /// [`produce`](Self::produce).
    pub fn transact(&mut self, numbers: Range<u64>, commit: bool) -> Result<()> {
        let id = encode_string(&self.name);
        self.request(FIND_COORDINATOR, &[&id, &[1]], 4)?;
        let identity = self.producer(&id)?.identity;
        let partition = encode_partition_0(&self.name);
        self.request(
            ADD_PARTITIONS_TO_TXN,
            &[&id, &identity, &partition],
            18 + self.name.len(),
        )?;
        self.produce_as(&id, TRANSACTIONAL, numbers)?;
        self.request(END_TXN, &[&id, &identity, &[u8::from(commit)]], 4)
            .map(drop)
    }

    fn producer(&mut self, transactional_id: &[u8]) -> Result<Producer> {
        if let Some(producer) = self.producer {
            return Ok(producer);
        }
        let rest = self.request(INIT_PRODUCER_ID, &[transactional_id, TIMEOUT_MS], 4)?;
        Ok(*self.producer.insert(Producer {
            identity: *rest.first_chunk::<10>().context("no producer ID")?,
            next_sequence: 0,
        }))
    }

    fn produce_as(&mut self, transactional_id: &[u8], attributes: u16, numbers: Range<u64>) -> Result<()> {
        let mut producer = self.producer(transactional_id)?;
        let partition = encode_partition_0(&self.name);
        for first in numbers.clone().step_by(BATCH_RECORDS as usize) {
            let end = numbers.end.min(first + BATCH_RECORDS);
            let batch = encode_batch(producer, attributes, first..end, self.value_bytes);
            // The second field is acks=all.
            let length = (batch.len() as i32).to_be_bytes();
            let request = [transactional_id, NULL, TIMEOUT_MS, &partition, &length, &batch];
            self.request(PRODUCE, &request, 14 + self.name.len())?;
            producer.next_sequence += (end - first) as i32;
            self.producer = Some(producer);
        }
        Ok(())
    }

    /// Checks that each of `offsets` holds the record with that number, and that they arrive in order.
    pub fn check(&mut self, offsets: Range<u64>) -> Result<()> {
        let mut next = offsets.start;
        while next < offsets.end {
            for record in self.fetch(next)? {
                ensure!(
                    record.offset == next && record.number == next,
                    "{record:?} instead of {next}"
                );
                next += 1;
            }
        }
        Ok(())
    }

    /// Fetches until it gets committed records at or after `offset`.
    pub fn fetch(&mut self, offset: u64) -> Result<Vec<Record>> {
        let name = self.name.clone();
        let deadline = Deadline::start();
        loop {
            let batches = self.retrying(|topic| {
                let response = topic.call(FETCH, &[&encode_fetch(&[(name.as_str(), offset)])])?;
                let (code, batches) = read_fetched_topic(&mut skip(&response, 8)?)?;
                code.check()?;
                Ok(batches.to_vec())
            })?;
            let records = decode_batches(&batches, offset)?;
            if !records.is_empty() {
                return Ok(records);
            }
            deadline
                .check()
                .with_context(|| format!("{name} has nothing at {offset}"))?;
        }
    }

    /// Sends one Fetch for several topics, each with its offset, and does not retry.
    pub fn fetch_once(&mut self, positions: &[(&str, u64)]) -> Result<Vec<Fetched>> {
        let response = self.call(FETCH, &[&encode_fetch(positions)])?;
        let mut input = skip(&response, 8)?;
        let mut partitions = Vec::new();
        for (_, offset) in positions {
            let (code, batches) = read_fetched_topic(&mut input)?;
            let records = decode_batches(batches, *offset)?;
            partitions.push(Fetched { code, records });
        }
        Ok(partitions)
    }

    /// Repeats a request until the error code at `code_position` of its response is zero. Returns the bytes after that code.
    fn request(&mut self, api: Api, fields: &[&[u8]], code_position: usize) -> Result<Vec<u8>> {
        let rest = self.retrying(|topic| {
            let response = topic.call(api, fields)?;
            let mut input = skip(&response, code_position)?;
            ErrorCode(input.number(2)? as i16).check()?;
            Ok(input.0.to_vec())
        });
        rest.with_context(|| format!("request {} for {}", api.0, self.name))
    }

    fn retrying<T>(&mut self, attempt: impl Fn(&mut Self) -> Result<T>) -> Result<T> {
        let deadline = Deadline::start();
        let backoff = Backoff::start(RETRY_INTERVAL);
        loop {
            let error = match attempt(self) {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };
            let is_final = error
                .downcast_ref::<ErrorCode>()
                .is_some_and(|code| !code.is_retriable());
            if is_final || deadline.check().is_err() {
                return Err(error);
            }
            self.connection = None;
            self.brokers.rotate_left(1);
            pause(backoff.delay());
        }
    }

    fn call(&mut self, (key, version): Api, fields: &[&[u8]]) -> Result<Vec<u8>> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => kafka::Client::connect(self.brokers[0], WAIT_TIMEOUT)?,
        };
        connection.send(key, version, &fields.concat())?;
        let response = connection.read_response()?;
        self.connection = Some(connection);
        Ok(response)
    }
}

/// Encodes an array of settings, with `operation` between each name and value.
fn encode_settings(settings: &[(&str, &str)], operation: &[u8]) -> Vec<u8> {
    let mut out = (settings.len() as i32).to_be_bytes().to_vec();
    for (name, text) in settings {
        out.extend(encode_string(name));
        out.extend_from_slice(operation);
        out.extend(encode_string(text));
    }
    out
}

fn encode_batch(producer: Producer, attributes: u16, numbers: Range<u64>, value_bytes: usize) -> Vec<u8> {
    let count = (numbers.end - numbers.start) as i32;
    let mut checked = attributes.to_be_bytes().to_vec();
    checked.extend((count - 1).to_be_bytes());
    checked.extend((FIRST_TIME_MS + numbers.start as i64).to_be_bytes());
    checked.extend((FIRST_TIME_MS + numbers.end as i64 - 1).to_be_bytes());
    checked.extend(producer.identity);
    checked.extend(producer.next_sequence.to_be_bytes());
    checked.extend(count.to_be_bytes());
    for (delta, number) in numbers.enumerate() {
        // Attributes, the deltas of the timestamp and the offset, a null key, the value, and no headers.
        let mut record = vec![0];
        put_length(&mut record, delta);
        put_length(&mut record, delta);
        record.push(1);
        put_length(&mut record, value_bytes);
        record.extend_from_slice(&value(number, value_bytes));
        record.push(0);
        put_length(&mut checked, record.len());
        checked.extend_from_slice(&record);
    }
    // The base offset, the length, the leader epoch, the format version and the checksum.
    let mut batch = vec![0; 8];
    batch.extend((checked.len() as i32 + 9).to_be_bytes());
    batch.extend([0, 0, 0, 0, 2]);
    batch.extend(crc32c::crc32c(&checked).to_be_bytes());
    batch.extend_from_slice(&checked);
    batch
}

fn encode_fetch(positions: &[(&str, u64)]) -> Vec<u8> {
    // No replica ID, at least one byte, read-committed isolation.
    let mut out = [-1, FETCH_WAIT_MS, 1, FETCH_BYTES].map(i32::to_be_bytes).concat();
    out.push(1);
    out.extend((positions.len() as i32).to_be_bytes());
    for (topic, offset) in positions {
        out.extend_from_slice(&encode_partition_0(topic)[ONE_ITEM.len()..]);
        out.extend(offset.to_be_bytes());
        out.extend(FETCH_BYTES.to_be_bytes());
    }
    out
}

/// Reads a topic with one partition from a Fetch response, and returns its error code and batches.
fn read_fetched_topic<'a>(input: &mut Cursor<'a>) -> Result<(ErrorCode, &'a [u8])> {
    let _name = input.bytes(2)?;
    let _count_and_index = input.take(8)?;
    let code = ErrorCode(input.number(2)? as i16);
    // Skip the high watermark, the last stable offset and an empty list of aborted transactions.
    input.take(20)?;
    Ok((code, input.bytes(4)?))
}

/// Returns the records from `first_offset` on, without transaction markers.
fn decode_batches(batches: &[u8], first_offset: u64) -> Result<Vec<Record>> {
    let mut input = Cursor(batches);
    let mut records = Vec::new();
    while !input.0.is_empty() {
        let base = input.number(8)?;
        let mut batch = Cursor(input.bytes(4)?);
        let _epoch_and_version = batch.take(5)?;
        let checksum = batch.number(4)? as u32;
        ensure!(
            checksum == crc32c::crc32c(batch.0),
            "the batch at {base} is damaged"
        );
        if batch.number(2)? as u16 & CONTROL != 0 {
            continue;
        }
        // Skip the last offset delta, the timestamps and the producer.
        batch.take(34)?;
        for _ in 0..batch.number(4)? {
            let mut record = Cursor(batch.var_bytes()?);
            let _attributes = record.take(1)?;
            let _time = record.varint()?;
            let offset = base + record.varint()? as u64;
            let _key = record.var_bytes()?;
            if offset >= first_offset {
                let number = number_of(record.var_bytes()?)?;
                records.push(Record { offset, number });
            }
        }
    }
    Ok(records)
}
