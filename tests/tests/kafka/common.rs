//! Helpers shared by the Kafka tests.

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Endpoint, Protocol, retry};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::watch;

/// Returns the server's addresses for connecting as `user`, whose password equals its name.
pub fn endpoint(server: &Server, user: &str) -> Endpoint {
    let addresses = Protocol::ALL.map(|protocol| server.address(protocol.name()).unwrap());
    Endpoint {
        addresses,
        user: user.to_owned(),
        password: user.to_owned(),
        gateway: None,
        replicas: 1,
        timeout: WAIT_TIMEOUT,
    }
}

pub fn reload(server: &Server, yaml: &str) -> Result<()> {
    let reloads = || server.log().matches("Reloaded server configuration").count();
    let before = reloads();
    std::fs::write(server.dir().join("mainstem.yaml"), yaml)?;
    server.signal(Signal::HUP)?;
    retry(WAIT_TIMEOUT, || {
        ensure!(reloads() > before, "{}", server.log());
        Ok(())
    })
}

/// Waits for a metrics line, given without its `mainstem_kafka_` prefix.
pub fn await_metric(server: &Server, line: &str) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(watch::until_metric(server, &format!("mainstem_kafka_{line}")))
}

pub fn encode_string(text: &str) -> Vec<u8> {
    [&(text.len() as i16).to_be_bytes(), text.as_bytes()].concat()
}

pub fn encode_i32s(numbers: &[i32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

/// Encodes a Kafka array of `count` copies of `item`.
pub fn encode_array(count: usize, item: &[u8]) -> Vec<u8> {
    [encode_i32s(&[count as i32]), item.repeat(count)].concat()
}

/// The body of a long-polling Fetch v4 that names partition 0 `count` times.
pub fn fetch_request(topic: &str, offset: i32, count: usize) -> Vec<u8> {
    [
        encode_i32s(&[-1, 300_000, 1, i32::MAX]),
        vec![0],
        encode_array(1, &encode_string(topic)),
        encode_array(count, &encode_i32s(&[0, 0, offset, i32::MAX])),
    ]
    .concat()
}
