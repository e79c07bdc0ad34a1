//! An idempotent producer and a consumer of single-partition topics, linked to subjects by `mainstem.to` and `mainstem.from`.
//! Like stock clients, it follows the leader and keeps its offset when it reconnects after an error.

pub mod numbered;
mod records;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::{
    Client, Endpoint, Message, Property, Protocol, RETRY_INTERVAL, pause, split_namespace, text, timed_out,
    unique_name,
};
use crate::cursor::Cursor;
use crate::kafka;

/// An API key and version.
type Api = (i16, i16);

const PRODUCE: Api = (0, 3);
const FETCH: Api = (1, 4);
const METADATA: Api = (3, 4);
const SASL_HANDSHAKE: Api = (17, 1);
const CREATE_TOPICS: Api = (19, 2);
const INIT_PRODUCER_ID: Api = (22, 0);
const SASL_AUTHENTICATE: Api = (36, 0);
const INCREMENTAL_ALTER_CONFIGS: Api = (44, 0);

const TOPIC_ALREADY_EXISTS: &[u8] = &36_i16.to_be_bytes();
const NULL: &[u8] = &[0xFF; 2];
const ONE_ITEM: &[u8] = &1_i32.to_be_bytes();
const TIMEOUT_MS: &[u8] = &30_000_i32.to_be_bytes();
const MAX_BYTES: &[u8] = &(1_i32 << 20).to_be_bytes();

pub struct Kafka {
    endpoint: Endpoint,
    connection: Option<(SocketAddr, kafka::Client)>,
    /// Topic whose leader is known to be the connected node, so that no Metadata request is needed.
    led_topic: Option<String>,
    /// Topic, producer ID and next sequence number.
    producer: Option<(String, i64, i32)>,
    topic: String,
    namespace: String,
    offset: u64,
    pending: VecDeque<Message>,
}

/// An error code that stock clients retry.
#[derive(Debug)]
struct Retriable(i16);

impl std::fmt::Display for Retriable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "retriable Kafka error {}", self.0)
    }
}

impl Kafka {
    pub fn connect(endpoint: &Endpoint) -> Result<Self> {
        let mut client = Self {
            endpoint: endpoint.clone(),
            connection: None,
            led_topic: None,
            producer: None,
            topic: String::new(),
            namespace: String::new(),
            offset: 0,
            pending: VecDeque::new(),
        };
        client.login(endpoint.address(Protocol::Kafka))?;
        Ok(client)
    }

    pub fn create_topic(&mut self, topic: &str, settings: &[(&str, &str)]) -> Result<()> {
        let mut configs = (settings.len() as i32).to_be_bytes().to_vec();
        for (name, value) in settings {
            configs.extend([encode_string(name), encode_string(value)].concat());
        }
        // One partition, the default replication factor, no assignments.
        let request = [
            ONE_ITEM,
            &encode_string(topic),
            ONE_ITEM,
            NULL,
            &[0; 4],
            &configs,
            TIMEOUT_MS,
            &[0],
        ];
        let mut is_retry = false;
        self.retrying(|client| {
            let response = client.call(CREATE_TOPICS, &request)?;
            let mut result = skip(&response, 10 + topic.len())?;
            if std::mem::replace(&mut is_retry, true) && result.0.starts_with(TOPIC_ALREADY_EXISTS) {
                return Ok(());
            }
            check_error_code(&mut result).with_context(|| text(result.bytes(2).unwrap_or_default()))
        })
    }

    pub fn configure(&mut self, topic: &str, name: &str, value: &str) -> Result<()> {
        let request = [
            ONE_ITEM,
            &[2],
            &encode_string(topic),
            ONE_ITEM,
            &encode_string(name),
            &[0],
            &encode_string(value),
            &[0],
        ];
        self.at_leader(topic, |client| {
            check_error_code(&mut skip(&client.call(INCREMENTAL_ALTER_CONFIGS, &request)?, 8)?)
        })
    }

    /// Changes a setting of a group. `None` restores its default.
    pub fn configure_group(&mut self, group: &str, name: &str, value: Option<&str>) -> Result<()> {
        // The resource type is a group, and the operation is SET or DELETE.
        let request = [
            ONE_ITEM,
            &[32],
            &encode_string(group),
            ONE_ITEM,
            &encode_string(name),
            &[u8::from(value.is_none())],
            &encode_string(value.unwrap_or_default()),
            &[0],
        ];
        self.retrying(|client| {
            check_error_code(&mut skip(&client.call(INCREMENTAL_ALTER_CONFIGS, &request)?, 8)?)
        })
    }

    fn login(&mut self, address: SocketAddr) -> Result<()> {
        self.connection = Some((address, kafka::Client::connect(address, self.endpoint.timeout)?));
        self.call(SASL_HANDSHAKE, &[&encode_string("PLAIN")])?;
        let token = format!("\0{}\0{}", self.endpoint.user, self.endpoint.password);
        check_error_code(&mut Cursor(
            &self.call(SASL_AUTHENTICATE, &[&[0, 0], &encode_string(&token)])?,
        ))
    }

    fn call(&mut self, (key, version): Api, request: &[&[u8]]) -> Result<Vec<u8>> {
        let (address, mut client) = self.connection.take().context("not connected")?;
        client.send(key, version, &request.concat())?;
        let response = client.read_response()?;
        self.connection = Some((address, client));
        Ok(response)
    }

    fn at_leader<T>(&mut self, topic: &str, request: impl Fn(&mut Self) -> Result<T>) -> Result<T> {
        self.retrying(|client| {
            let outcome = client.find_leader(topic).and_then(|()| request(client));
            client.led_topic = outcome.is_ok().then(|| topic.to_owned());
            outcome
        })
    }

    fn retrying<T>(&mut self, mut request: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + self.endpoint.timeout;
        loop {
            match request(self) {
                Err(error) if error.is::<Retriable>() && Instant::now() > deadline => {
                    return Err(timed_out(&error.to_string()));
                }
                Err(error) if error.is::<Retriable>() => pause(RETRY_INTERVAL),
                outcome => return outcome,
            }
        }
    }

    fn find_leader(&mut self, topic: &str) -> Result<()> {
        if self.connection.is_none() {
            self.login(self.endpoint.address(Protocol::Kafka))?;
        } else if self.led_topic.as_deref() == Some(topic) {
            return Ok(());
        }
        let leader = parse_leader_address(&self.call(METADATA, &[ONE_ITEM, &encode_string(topic), &[0]])?)?;
        match &self.connection {
            Some((address, _)) if *address == leader => Ok(()),
            _ => self.login(leader),
        }
    }

    fn fetch(&mut self, wait: Duration) -> Result<()> {
        // No replica ID, at least one byte, read-committed isolation.
        let limits = [-1, wait.as_millis() as i32, 1].map(i32::to_be_bytes).concat();
        let request = [
            &limits,
            MAX_BYTES,
            &[1],
            &encode_partition_0(&self.topic),
            &self.offset.to_be_bytes(),
            MAX_BYTES,
        ];
        let response = self.call(FETCH, &request)?;
        let mut result = skip(&response, 18 + self.topic.len())?;
        check_error_code(&mut result)?;
        // Skip the high watermark, the last stable offset and an empty list of aborted transactions.
        result.take(20)?;
        for (offset, mut message) in records::decode(result.bytes(4)?)? {
            if offset >= self.offset {
                self.offset = offset + 1;
                message.subject = format!(
                    "{}.{}",
                    self.namespace,
                    message.get(Property::Key).unwrap_or_default()
                );
                self.pending.push_back(message);
            }
        }
        Ok(())
    }

    fn create_capturing_topic(&mut self, topic: &str, filter: &str) -> Result<()> {
        self.create_topic(topic, &[("mainstem.from", &filter.replace('>', "{key}"))])
    }
}

impl Client for Kafka {
    fn prepare(&mut self, namespace: &str) -> Result<()> {
        self.create_topic(
            &format!("{namespace}-out"),
            &[("mainstem.to", &format!("{namespace}.{{key}}"))],
        )
    }

    fn publish(&mut self, subject: &str, message: &Message) -> Result<()> {
        let (namespace, key) = split_namespace(subject);
        self.send(
            &format!("{namespace}-out"),
            &message.clone().with(Property::Key, key),
        )
    }

    fn subscribe(&mut self, filter: &str) -> Result<()> {
        let topic = unique_name();
        self.create_capturing_topic(&topic, filter)?;
        self.resume(&topic, filter)
    }

    fn create_durable(mut self: Box<Self>, name: &str, filter: &str) -> Result<()> {
        self.create_capturing_topic(name, filter)
    }

    fn resume(&mut self, name: &str, filter: &str) -> Result<()> {
        (self.topic, self.namespace) = (name.to_owned(), split_namespace(filter).0.to_owned());
        self.at_leader(name, |client| client.fetch(Duration::ZERO))
    }

    fn poll(&mut self, wait: Duration) -> Result<Option<Message>> {
        let deadline = Instant::now() + wait;
        let topic = self.topic.clone();
        let wait = wait.min(self.endpoint.timeout / 2);
        while self.pending.is_empty() && Instant::now() < deadline {
            self.at_leader(&topic, |client| client.fetch(wait))?;
        }
        Ok(self.pending.pop_front())
    }

    fn inbox(&mut self) -> Result<String> {
        bail!("Kafka has no reply address")
    }

    fn send(&mut self, topic: &str, message: &Message) -> Result<()> {
        let (id, sequence) = match self.producer.take() {
            Some((known, id, sequence)) if known == topic => (id, sequence),
            _ => self.at_leader(topic, |client| {
                let response = client.call(INIT_PRODUCER_ID, &[NULL, TIMEOUT_MS])?;
                let mut result = skip(&response, 4)?;
                check_error_code(&mut result)?;
                Ok((result.number(8)? as i64, 0))
            })?,
        };
        let batch = kafka::encode_batch((id, sequence), &[records::encode(message)]);
        // No transactional ID, and acks=all.
        let request = [
            NULL,
            NULL,
            TIMEOUT_MS,
            &encode_partition_0(topic),
            &(batch.len() as i32).to_be_bytes(),
            &batch,
        ];
        self.at_leader(topic, |client| {
            check_error_code(&mut skip(&client.call(PRODUCE, &request)?, 14 + topic.len())?)
        })?;
        self.producer = Some((topic.to_owned(), id, sequence + 1));
        Ok(())
    }
}

fn encode_string(text: &str) -> Vec<u8> {
    [&(text.len() as i16).to_be_bytes(), text.as_bytes()].concat()
}

/// Encodes a topic list that holds only partition 0 of `topic`.
fn encode_partition_0(topic: &str) -> Vec<u8> {
    [ONE_ITEM, &encode_string(topic), ONE_ITEM, &[0; 4]].concat()
}

fn skip(response: &[u8], bytes: usize) -> Result<Cursor<'_>> {
    response.get(bytes..).map(Cursor).context("truncated response")
}

/// Reads an error code and fails unless it is zero. Transient codes become [`Retriable`].
fn check_error_code(response: &mut Cursor) -> Result<()> {
    let code = response.number(2)? as i16;
    ensure!(!matches!(code, 3 | 5..=7 | 14..=16), Retriable(code));
    ensure!(code == 0, "Kafka error {code}");
    Ok(())
}

/// The leader of the first partition in a Metadata response.
fn parse_leader_address(response: &[u8]) -> Result<SocketAddr> {
    let mut input = skip(response, 4)?;
    let mut brokers = Vec::new();
    for _ in 0..input.number(4)? {
        let id = input.number(4)?;
        let host = input.bytes(2)?;
        let port = input.number(4)?;
        let _rack = input.bytes(2)?;
        brokers.push((id, SocketAddr::new(text(host).parse()?, port as u16)));
    }
    let _cluster = input.bytes(2)?;
    let _controller = input.take(4)?;
    let _topics = input.take(4)?;
    check_error_code(&mut input)?;
    let _name = input.bytes(2)?;
    let _is_internal = input.take(1)?;
    let _partitions = input.take(4)?;
    check_error_code(&mut input)?;
    let _index = input.take(4)?;
    let leader = input.number(4)?;
    let found = brokers.into_iter().find(|(id, _)| *id == leader);
    found.map(|(_, address)| address).context(Retriable(5))
}
