//! Memory limits on admin API request bodies and result pages.

use std::io::Write as _;

use anyhow::{Result, ensure};
use flate2::write::GzEncoder;
use mainstem_tests::http::Client;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::{kafka, watch};
use serde_json::json;

use crate::management::support::Api;

const CONFIG: &str = "
limits: {request_budget: 8MiB}
auth:
  users:
    - {name: admin, password: admin, admin_role: administrator}
    - {name: operator, password: operator, admin_role: operator}
    - {name: viewer, password: viewer, admin_role: viewer}
    - {name: app, password: app}
";
const PUBLISH_PATH: &str = "/api/exchanges/%2F/amq.topic/publish";

#[test]
fn a_large_body_is_read_only_if_the_role_allows_the_request() -> Result<()> {
    let server = kafka::start(CONFIG)?;
    for (port, user, method, path, status) in [
        ("management", "app", "PUT", "/api/queues/%2F/q", 401),
        ("management", "viewer", "POST", PUBLISH_PATH, 401),
        ("management", "operator", "PUT", "/api/queues/%2F/q", 401),
        ("management", "operator", "POST", PUBLISH_PATH, 100),
        ("management", "admin", "POST", "/api/definitions", 100),
        ("console", "app", "POST", "/api/v1/queues", 403),
        ("console", "viewer", "POST", "/api/v1/messages", 403),
        ("console", "operator", "POST", "/api/v1/queues", 403),
        ("console", "operator", "POST", "/api/v1/messages", 100),
        ("console", "admin", "POST", "/api/v1/queues", 100),
    ] {
        let client = Client::for_api(&server, port)?
            .login(user, user)
            .with_header("content-length", "8000000")
            .with_header("expect", "100-continue");
        assert_eq!(
            client.open(method, path, b"")?.read_head()?.status,
            status,
            "{user} {method} {path}"
        );
    }
    Ok(())
}

#[test]
fn json_that_parses_to_more_than_the_budget_is_refused() -> Result<()> {
    let server = kafka::start(CONFIG)?;
    let client = |port| Client::for_api(&server, port).map(|client| client.login("admin", "admin"));
    let objects = vec![json!({"a": 0}); 10_000];
    let queue = json!({"name": "q", "arguments": {"a": objects}});
    for (port, method, path) in [
        ("management", "PUT", "/api/queues/%2F/q"),
        ("console", "POST", "/api/v1/queues"),
    ] {
        let response = client(port)?.json(method, path, &queue)?;
        assert_eq!(response.status, 413, "{}", response.text());
        assert!(response.text().contains("limits.request_budget"));
    }
    let text = json!({"kind": "subject", "name": "a", "payload": queue.to_string()});
    client("console")?
        .json("POST", "/api/v1/messages", &text)?
        .ok()
        .map(drop)
}

fn zigzag_varint(number: usize) -> Vec<u8> {
    let mut rest = 2 * number;
    let mut bytes = Vec::new();
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}

/// Builds a gzip batch with one record whose value is `bytes` long.
fn compressed_batch(bytes: usize) -> Result<Vec<u8>> {
    const HEADER_BYTES: usize = 61;
    let record = [&[0, 0, 0, 1][..], &zigzag_varint(bytes), &vec![0; bytes], &[0]].concat();
    let header = kafka::batch((-1, -1), &[""])[..HEADER_BYTES].to_vec();
    let mut encoder = GzEncoder::new(header, flate2::Compression::fast());
    encoder.write_all(&[zigzag_varint(record.len()), record].concat())?;
    let mut batch = encoder.finish()?;
    batch[22] = 1;
    let length = batch.len() as u32 - 12;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    let checksum = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    Ok(batch)
}

#[test]
fn a_page_holds_only_its_own_records_and_counts_against_the_budget() -> Result<()> {
    const PARTITIONS: u32 = 48;
    const RECORD_BYTES: usize = 3 << 20;
    const PAGE: &str = "messages?kind=topic&name=t&max_bytes=16";
    let server = kafka::start("limits: {request_budget: 8MiB}")?;
    let api = Api::new(&server)?;
    api.create("topics", &json!({"name": "t", "partitions": PARTITIONS}))?;
    let batch = compressed_batch(RECORD_BYTES)?;
    let mut producer = kafka::Client::open(&server)?;
    for partition in 0..PARTITIONS {
        // Start of a Produce request: no transactional ID, acks=all, a 30 s timeout, and one partition of the topic `t`.
        let start = [
            255, 255, 255, 255, 0, 0, 0x75, 0x30, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1,
        ];
        let length = batch.len() as u32;
        producer.send(
            0,
            3,
            &[
                &start[..],
                &partition.to_be_bytes(),
                &length.to_be_bytes(),
                &batch,
            ]
            .concat(),
        )?;
        ensure!(
            producer.read_response()?[15..17] == [0, 0],
            "the batch was refused"
        );
    }
    let before = watch::memory(&server)?.peak;
    let page = api.get(PAGE)?;
    let growth = watch::memory(&server)?.peak - before;
    assert!(growth < 80 << 20, "the page took {} MiB", growth >> 20);
    assert_eq!(page["items"].as_array().map(Vec::len), Some(6));
    assert_eq!(page["items"][0]["value"]["size"], RECORD_BYTES);

    // These incomplete uploads exceed the share of the budget for large requests (three quarters), even if one of them is
    // allowed to overdraw the budget and is no longer counted.
    let upload = api.0.with_header("content-length", "8000000");
    let uploads = (0..5)
        .map(|_| upload.open("POST", "/api/v1/messages", &vec![b' '; 1800 << 10]))
        .collect::<Result<Vec<_>>>()?;
    let one = format!("/api/v1/{PAGE}&partition=0");
    let await_status = |status| {
        retry(WAIT_TIMEOUT, || {
            let response = api.0.get(&one)?;
            ensure!(response.status == status, "{}", response.status);
            Ok(())
        })
    };
    await_status(503)?;
    drop(uploads);
    await_status(200)
}
