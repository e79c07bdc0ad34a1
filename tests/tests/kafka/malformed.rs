//! Malformed and unusual requests: they affect only the sender's connection.

use std::io::Write as _;

use anyhow::Result;
use flate2::Compression;
use flate2::write::GzEncoder;
use mainstem_tests::jetstream::{Api, payload_texts};
use mainstem_tests::kafka::{Client, batch, kcat, start};
use mainstem_tests::server::Signal;
use serde_json::json;

const PRODUCE: i16 = 0;
const METADATA: i16 = 3;
const API_VERSIONS: i16 = 18;

#[test]
fn malformed_requests_close_the_connection() -> Result<()> {
    let server = start("")?;
    for bytes in [
        &[255; 8][..],
        b"GET / HTTP/1.1\r\n\r\n",
        &[0, 0, 0, 2, 0, 3],
        // A length prefix above the request size limit.
        &[127, 0, 0, 0],
    ] {
        let mut client = Client::open(&server)?;
        client.send_raw(bytes)?;
        client.expect_close()?;
    }
    for (key, version, message) in [
        (1000, 0, &b""[..]),
        (METADATA, 99, b""),
        // An array that declares two billion topics but contains none.
        (METADATA, 1, &[127, 255, 255, 255]),
        (METADATA, 1, &[0, 0, 0, 1, 0, 9, b'x']),
        (PRODUCE, 7, &[255, 255, 255, 255, 0, 0, 0, 0, 127, 255, 255, 255]),
    ] {
        let mut client = Client::open(&server)?;
        client.send(key, version, message)?;
        client.expect_close()?;
    }
    kcat(&server, &["-t", "t", "-P"], "still there\n")?;
    assert_eq!(
        kcat(&server, &["-t", "t", "-C", "-e", "-q"], "")?,
        "still there\n"
    );
    Ok(())
}

#[test]
fn an_unsupported_api_versions_request_gets_the_supported_range() -> Result<()> {
    let server = start("")?;
    let mut client = Client::open(&server)?;
    client.send(API_VERSIONS, 99, b"whatever")?;
    let response = client.read_response()?;
    // A version 0 response: UNSUPPORTED_VERSION (35), listing only the supported versions of ApiVersions.
    assert_eq!(response[..], [0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 4]);
    // The client can retry with a supported version on the same connection.
    client.send(API_VERSIONS, 0, b"")?;
    assert_eq!(client.read_response()?[..2], [0, 0]);
    Ok(())
}

#[test]
fn corrupt_batches_are_refused_without_closing_the_connection() -> Result<()> {
    let server = start("")?;
    kcat(&server, &["-t", "t", "-P"], "x\n")?;
    let mut client = Client::open(&server)?;
    let valid = batch((-1, 0), &["y"]);
    let changed = |at: usize, byte: u8| {
        let mut changed = valid.clone();
        changed[at] = byte;
        changed
    };
    let corrupt = 2;
    let invalid = 87;
    for (sent, code) in [
        (Vec::new(), corrupt),
        (changed(8, 1), corrupt),
        (changed(60, 2), corrupt),
        (changed(16, 1), invalid),
        ([&valid[..], &valid].concat(), invalid),
    ] {
        assert_eq!(client.produce("t", &sent)?.0, code, "{sent:?}");
    }
    assert_eq!(client.produce("t", &valid)?, (0, 1));
    assert_eq!(client.produce("unknown", &valid)?.0, 3);
    assert_eq!(kcat(&server, &["-t", "t", "-C", "-e", "-q"], "")?, "x\ny\n");
    Ok(())
}

#[test]
fn a_retried_idempotent_batch_is_stored_once() -> Result<()> {
    let mut server = start("")?;
    kcat(&server, &["-t", "t", "-P"], "x\n")?;
    let first = batch((7, 0), &["a", "b"]);
    let second = batch((7, 2), &["c"]);
    for _ in 0..2 {
        let mut client = Client::open(&server)?;
        assert_eq!(client.produce("t", &first)?, (0, 1));
        assert_eq!(client.produce("t", &second)?, (0, 3));
        assert_eq!(client.produce("t", &first)?, (0, 1));
        server.restart(Signal::KILL)?;
    }
    let mut other = Client::open(&server)?;
    assert_eq!(other.produce("t", &batch((8, 0), &["a", "b"]))?, (0, 4));
    assert_eq!(
        kcat(&server, &["-t", "t", "-C", "-e", "-q"], "")?,
        "x\na\nb\nc\na\nb\n"
    );
    Ok(())
}

/// Builds a gzip batch of `count` copies of `record`, with a valid header and checksum.
pub fn gzip_batch(count: i32, record: &[u8]) -> Result<Vec<u8>> {
    let mut batch = batch((-1, 0), &[]);
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&record.repeat(count as usize))?;
    batch.extend_from_slice(&gzip.finish()?);
    let length = batch.len() as i32 - 12;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] = 1;
    batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
    batch[57..61].copy_from_slice(&count.to_be_bytes());
    let checksum = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    Ok(batch)
}

#[tokio::test]
async fn a_small_compressed_batch_can_hold_many_records() -> Result<()> {
    let server = start("")?;
    kcat(&server, &["-t", "t", "-P"], "first\n")?;
    let mut client = Client::open(&server)?;
    let record = [14, 0, 0, 0, 1, 2, b'x', 0];
    let many = gzip_batch(5000, &record)?;
    assert!(many.len() < 1000, "{}", many.len());
    assert_eq!(client.produce("t", &many)?, (0, 1));
    // The batch is stored uncompressed, because a stream accounts a whole number of bytes to each message. With less than one
    // compressed byte per message, the batch would count as empty and be reclaimed.
    let mut api = Api::open(&server).await?;
    let state = api.state("t").await?;
    assert_eq!(state["messages"], 5001);
    assert!(state["bytes"].as_u64() > Some(5000), "{state}");
    let read = kcat(&server, &["-t", "t", "-C", "-e", "-q", "-f", "%o %s\n"], "")?;
    assert_eq!(read.lines().count(), 5001);
    assert!(read.ends_with("4999 x\n5000 x\n"));
    assert_eq!(client.produce("t", &gzip_batch(100_000, &record)?)?.0, 0);
    // MESSAGE_TOO_LARGE (10): first for too many records, then for a batch that is too large once stored uncompressed.
    assert_eq!(client.produce("t", &gzip_batch(200_000, &record)?)?.0, 10);
    let long = [&[0xc8, 1, 0, 0, 0, 1, 0xba, 1][..], &[b'x'; 93], &[0]].concat();
    assert_eq!(client.produce("t", &gzip_batch(100_000, &long)?)?.0, 10);
    // Unreadable records are rejected.
    assert_eq!(client.produce("t", &gzip_batch(2, b"??")?)?, (87, -1));
    kcat(&server, &["-t", "t", "-P"], "last\n")?;
    let from =
        json!({"ack_policy": "explicit", "deliver_policy": "by_start_sequence", "opt_start_seq": 105_001});
    api.consumer("t", "c", from).await?;
    let (got, _) = api.fetch("t", "c", json!({"batch": 2})).await?;
    assert_eq!(payload_texts(&got), ["x", "last"]);
    Ok(())
}
