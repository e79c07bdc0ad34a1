//! Tests that a connection closed by `limits.request_budget` receives its protocol's error.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Protocol, retry};
use serde_json::json;

use crate::cross::brokers::{ADMIN, Brokers};

// Each byte string logs in and starts a large message without finishing it.
const NATS_PARTIAL_PUBLISH: &[u8] = b"CONNECT {}\r\nPUB a 1000000\r\n";
const MQTT_PARTIAL_PUBLISH: &[u8] = b"\x10\x0e\0\x04MQTT\x05\x02\0\0\0\0\x01c\x30\x80\x80\x08\0\x01a\0";
const STOMP_PARTIAL_SEND: &[u8] = b"CONNECT\naccept-version:1.2\nhost:/\n\n\0SEND\ndestination:/topic/a\n\n";
const AMQP_PARTIAL_PUBLISH: &[u8] = b"AMQP\0\0\x09\x01\
    \x01\0\0\0\0\0\x17\0\x0a\0\x0b\0\0\0\0\x05PLAIN\0\0\0\x04\0u\0p\0\xce\
    \x01\0\0\0\0\0\x0c\0\x0a\0\x1f\0\x01\0\x02\0\0\0\0\xce\
    \x01\0\0\0\0\0\x08\0\x0a\0\x28\x01/\0\0\xce\
    \x03\0\x01\0\x01\xf0\0";

#[test]
fn an_incomplete_request_ends_with_an_error() -> Result<()> {
    let brokers = Brokers::start(1, &json!({"limits": {"request_budget": "1MiB"}}))?;
    let begin = |protocol: Protocol, start: &[u8], kib: usize| -> Result<TcpStream> {
        let mut socket = TcpStream::connect(brokers.endpoint(0, ADMIN).addresses[protocol as usize])?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.write_all(&[start, &vec![b'x'; kib << 10]].concat())?;
        Ok(socket)
    };
    for (mut socket, error) in [
        (
            begin(Protocol::Nats, NATS_PARTIAL_PUBLISH, 80)?,
            &b"-ERR 'Stale Connection'"[..],
        ),
        (begin(Protocol::Mqtt, MQTT_PARTIAL_PUBLISH, 80)?, b"\x97"),
        (
            begin(Protocol::Stomp, STOMP_PARTIAL_SEND, 80)?,
            b"limits.request_budget",
        ),
        (
            begin(Protocol::Amqp, AMQP_PARTIAL_PUBLISH, 80)?,
            b"RESOURCE_ERROR",
        ),
    ] {
        let mut received = Vec::new();
        retry(Duration::from_secs(40), || {
            // Each retry opens a new budget-exhausting connection before the previous one times out.
            let _exhausts_budget = begin(Protocol::Nats, NATS_PARTIAL_PUBLISH, 900)?;
            Ok(socket.read_to_end(&mut received)?)
        })?;
        ensure!(
            received.windows(error.len()).any(|bytes| bytes == error),
            "{}",
            received.escape_ascii()
        );
    }
    Ok(())
}
