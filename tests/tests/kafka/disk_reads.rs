//! Fetches that read blob files on the connection's task, while the disk is slow, failing or lacks a feature.

use std::path::Path;

use anyhow::{Result, ensure};
use mainstem_tests::faultfs::ErrorInjector;
use mainstem_tests::kafka::{Client, launch};
use mainstem_tests::protocols::{Client as _, Kafka, Message, retry};
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use rustix::io::Errno;

use crate::kafka::common::endpoint;

const CONFIG: &str =
    "data_dir: store\nstreams: {tail: 1MiB, blob_threshold: 64KiB}\nlimits: {service_threads: 1}";
const RECORD_BYTES: usize = 300_000;
const FETCH_BYTES: i32 = 1 << 20;
const BLOBS: &str = ".blob";

/// Starts a broker whose topic begins with records that are only on disk, and whose extents are cached. Returns their response.
fn start(errors: &ErrorInjector) -> Result<(Server, Vec<u8>)> {
    let server = errors.attach(launch(CONFIG)?)?.start()?;
    let mut producer = Kafka::connect(&endpoint(&server, "guest"))?;
    producer.create_topic("t", &[])?;
    for letter in 'a'..='p' {
        producer.send("t", &Message::new(letter.to_string().repeat(RECORD_BYTES)))?;
    }
    let response = fetch(&server)?;
    ensure!(response.len() > 3 * RECORD_BYTES, "{} bytes", response.len());
    Ok((server, response))
}

fn fetch(server: &Server) -> Result<Vec<u8>> {
    let mut client = Client::open(server)?;
    client.send_fetch("t", 0, FETCH_BYTES)?;
    client.read_response()
}

#[test]
fn fetch_from_a_hung_disk_delays_no_other_connection() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let (server, expected) = start(&errors)?;
    errors.hang("r", Path::new(BLOBS))?;
    let mut waiting = Client::open(&server)?;
    waiting.send_fetch("t", 0, FETCH_BYTES)?;
    for _ in 0..20 {
        ensure!(Client::open(&server)?.fetch("t", 15, FETCH_BYTES)? > RECORD_BYTES);
    }
    errors.clear()?;
    ensure!(waiting.read_response()? == expected);
    Ok(())
}

#[test]
fn fetch_works_where_reads_cannot_avoid_blocking() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let (server, expected) = start(&errors)?;
    for error in [Errno::AGAIN, Errno::OPNOTSUPP, Errno::INVAL] {
        errors.inject("n", error, Path::new(BLOBS))?;
        ensure!(fetch(&server)? == expected, "{error}");
    }
    ensure!(!server.log().contains("damaged"), "{}", server.log());
    Ok(())
}

#[test]
fn read_error_is_reported_and_the_records_return_with_the_disk() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let (server, expected) = start(&errors)?;
    errors.inject("r", Errno::IO, Path::new(BLOBS))?;
    ensure!(fetch(&server)?.len() < RECORD_BYTES);
    server.await_log("messages are unreadable")?;
    errors.clear()?;
    retry(WAIT_TIMEOUT, || {
        ensure!(fetch(&server)? == expected);
        Ok(())
    })
}
