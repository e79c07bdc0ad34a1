//! Account limits, and oversized input to a broker whose memory is capped.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result};
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::{Client, batch, launch, start};
use mainstem_tests::protocols::{Client as _, Kafka, Message, Nats, Protocol, retry};
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{amqp, amqp10, watch};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::kafka::common::{encode_array, encode_i32s, encode_string, endpoint, fetch_request, reload};
use crate::kafka::malformed::gzip_batch;
use crate::kafka::users::login;

const MEMORY_LIMIT_BYTES: u64 = 1 << 30;
const MESSAGE_TOO_LARGE: i16 = 10;
const POLICY_VIOLATION: [u8; 2] = [0, 44];

/// Starts a broker with topic `t` and a memory limit of `MEMORY_LIMIT_BYTES`. Exceeding the limit aborts the process.
fn start_with_memory_limit(yaml: &str) -> Result<Server> {
    // By default jemalloc keeps freed address space mapped, which the cap would count.
    let server = launch(&format!("limits: {{workers: 2}}\n{yaml}"))?
        .env("MALLOC_CONF", "retain:false")
        .start()?;
    let pid = Pid::from_raw(server.pid() as i32).context("no process")?;
    prlimit(
        Some(pid),
        Resource::Data,
        Rlimit {
            current: Some(MEMORY_LIMIT_BYTES),
            maximum: Some(MEMORY_LIMIT_BYTES),
        },
    )?;
    Kafka::connect(&endpoint(&server, "guest"))?.create_topic("t", &[])?;
    Ok(server)
}

fn assert_healthy(server: &Server) -> Result<()> {
    let produced = Client::open(server).and_then(|mut client| client.produce("t", &batch((-1, 0), &["x"])));
    assert_eq!(produced.with_context(|| server.log())?.0, 0);
    Nats::connect(&endpoint(server, "guest"))?.publish("x", &Message::new("x"))?;
    let peak = watch::memory(server)?.peak;
    assert!(peak < MEMORY_LIMIT_BYTES * 3 / 4, "peak of {} MiB", peak >> 20);
    Ok(())
}

/// Encodes a record without key or headers. Its length varints are padded to four bytes.
fn encode_record(value_bytes: usize) -> Vec<u8> {
    let length = |bytes: usize| {
        [0, 7, 14, 21].map(|shift| ((2 * bytes) >> shift) as u8 & 0x7f | if shift < 21 { 0x80 } else { 0 })
    };
    [
        &length(value_bytes + 9)[..],
        &[0, 0, 0, 1],
        &length(value_bytes),
        &vec![b'x'; value_bytes],
        &[0],
    ]
    .concat()
}

/// Announces a 60 MiB message, and sends 56 MiB of it or as much as the broker reads.
fn send_partial_message(server: &Server, protocol: Protocol) -> Result<TcpStream> {
    const BYTES: i32 = 60 << 20;
    let mut stream = TcpStream::connect(server.address(protocol.name())?)?;
    let frame = |kind: u8, payload: &[u8]| {
        [
            &[kind, 0, 1],
            &encode_i32s(&[payload.len() as i32])[..],
            payload,
            &[0xce],
        ]
        .concat()
    };
    let mut piece = vec![b'x'; 64 << 10];
    let (hello, start): (&[u8], Vec<u8>) = match protocol {
        Protocol::Nats => (b"CONNECT {}\r\n", format!("PUB x {BYTES}\r\n").into()),
        Protocol::Mqtt => (
            b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0",
            b"\x30\x80\x80\x80\x1e\0\x01x".into(),
        ),
        Protocol::Stomp => (
            b"CONNECT\naccept-version:1.2\nhost:/\n\n\0",
            format!("SEND\ndestination:/topic/x\ncontent-length:{BYTES}\n\n").into(),
        ),
        Protocol::Kafka => (b"", encode_i32s(&[BYTES, 3])),
        Protocol::Amqp10 => {
            let mut client = amqp10::Client::connect(stream.peer_addr()?)?;
            let sender = client.sender(None)?;
            let transfer = client.next_transfer(sender);
            // The payload does not fit in the frame, which therefore announces more.
            let payload = std::mem::take(&mut piece);
            wire_amqp10::write_transfer(&mut piece, 0, transfer, &payload, payload.len());
            stream = client.into_stream();
            (b"", Vec::new())
        }
        Protocol::Amqp => {
            stream.set_nonblocking(true)?;
            Runtime::new()?.block_on(async {
                let stream = tokio::net::TcpStream::from_std(stream.try_clone()?)?;
                amqp::Client::login(stream, amqp::Login::Plain("guest", "guest"))
                    .await
                    .map(drop)
            })?;
            stream.set_nonblocking(false)?;
            piece = frame(3, &piece);
            (
                b"",
                [
                    frame(1, b"\0\x3c\0\x28\0\0\0\x01x\0"),
                    frame(2, &[encode_i32s(&[60 << 16, 0, BYTES]), vec![0, 0]].concat()),
                ]
                .concat(),
            )
        }
    };
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(hello)?;
    stream.read_exact(&mut [0][..hello.len().min(1)])?;
    stream.write_all(&start)?;
    stream.set_write_timeout(Some(Duration::from_secs(1)))?;
    // Ignore the error: a write times out once the broker stops reading.
    let _ = (0..56 * 16).try_for_each(|_| stream.write_all(&piece));
    Ok(stream)
}

#[test]
fn half_sent_requests_of_any_protocol_share_a_budget() -> Result<()> {
    let yaml = "nats: {max_payload: 64MiB}\nmqtt: {max_packet: 64MiB}\nstomp: {max_frame: 64MiB}\namqp: {max_message: 64MiB}";
    for protocol in Protocol::ALL_VERSIONS {
        let server = start_with_memory_limit(yaml)?;
        let connections = std::thread::scope(|scope| {
            let senders: Vec<_> = (0..24)
                .map(|_| scope.spawn(|| send_partial_message(&server, protocol)))
                .collect();
            senders
                .into_iter()
                .map(|sender| sender.join().unwrap())
                .collect::<Result<Vec<_>>>()
        });
        let connections = connections.with_context(|| format!("{protocol}: {}", server.log()))?;
        assert_healthy(&server).context(protocol)?;
        assert!(
            watch::memory(&server)?.peak > 128 << 20,
            "{protocol} buffered nothing: {}",
            server.log()
        );
        drop(connections);
        // Closing the connections releases the budget.
        let large = retry(WAIT_TIMEOUT, || {
            Client::open(&server)?.produce("unknown", &vec![0; 8 << 20])
        })
        .context(protocol)?;
        assert_eq!(large.0, 3);
    }
    Ok(())
}

#[test]
fn long_lists_are_rejected_or_answered_once() -> Result<()> {
    let server = start_with_memory_limit("")?;
    assert_healthy(&server)?;
    let mut client = Client::open(&server)?;
    let mut call = |key, version, parts: &[Vec<u8>]| {
        client
            .send(key, version, &parts.concat())
            .and_then(|()| client.read_response())
    };
    let topic = || encode_array(1, &encode_string("t"));
    // Send FindCoordinator (API key 10), then OffsetCommit (8) with the longest allowed metadata.
    call(10, 0, &[encode_string("g")])?;
    let commit = [
        encode_string("g"),
        encode_i32s(&[-1]),
        encode_string(""),
        encode_i32s(&[-1, -1]),
        topic(),
        encode_i32s(&[1, 0, 0, 1]),
        encode_string(&"m".repeat(4096)),
    ];
    assert!(call(8, 2, &commit)?.ends_with(&[0, 0]));
    // Builds OffsetFetch, Fetch, Metadata and DescribeGroups requests that list the same item `count` times.
    let requests = |count| {
        [
            (
                9,
                1,
                vec![encode_string("g"), topic(), encode_array(count, &[0; 4])],
            ),
            (1, 4, vec![fetch_request("t", 0, count)]),
            (3, 1, vec![encode_array(count, &encode_string("t"))]),
            (15, 0, vec![encode_array(count, &encode_string("g"))]),
        ]
    };
    for ((key, version, once), (_, _, repeated)) in requests(1).into_iter().zip(requests(100_000)) {
        assert!(
            call(key, version, &once)? == call(key, version, &repeated)?,
            "API {key}"
        );
    }
    // OffsetFetch v8 for all offsets of one group, 100,000 times.
    let groups = call(
        9,
        8,
        &[
            vec![0, 0xa1, 0x8d, 0x06],
            b"\x02g\0\0".repeat(100_000),
            vec![0, 0],
        ],
    )?;
    assert!(groups.len() < 40 << 20 && groups[groups.len() - 4..].starts_with(&POLICY_VIOLATION));
    // DescribeConfigs (API key 32) for the same topic 100,000 times must get a bounded response.
    assert!(
        call(
            32,
            1,
            &[encode_array(100_000, b"\x02\0\x01t\xff\xff\xff\xff"), vec![1]]
        )?
        .len()
            < 64 << 20
    );
    for (key, version, request) in requests(200_000) {
        let mut client = Client::open(&server)?;
        client.send(key, version, &request.concat())?;
        client.expect_close()?;
    }
    assert_healthy(&server)
}

#[test]
fn group_members_of_an_account_have_a_memory_limit() -> Result<()> {
    let server = start_with_memory_limit("")?;
    let mut codes = Vec::new();
    for group in 0..20 {
        // FindCoordinator, then JoinGroup with 7 MiB of metadata.
        let mut client = Client::open(&server)?;
        client.send(10, 0, &encode_string("g"))?;
        client.read_response()?;
        let join = [
            encode_string(&group.to_string()),
            encode_i32s(&[600_000]),
            encode_string(""),
            encode_string("consumer"),
            encode_array(1, &encode_string("range")),
            encode_array(7 << 20, &[0]),
        ];
        client.send(11, 0, &join.concat())?;
        codes.push(client.read_response()?[1]);
    }
    assert_eq!(codes, [&[0; 18][..], &[81; 2]].concat());
    assert_healthy(&server)
}

#[test]
fn highly_compressed_batches_are_readable_or_rejected() -> Result<()> {
    let server = start_with_memory_limit("")?;
    let mut client = Client::open(&server)?;
    assert_eq!(
        client.produce("t", &gzip_batch(140, &encode_record(500_000))?)?.0,
        MESSAGE_TOO_LARGE
    );
    assert_eq!(
        client.produce("t", &gzip_batch(30, &encode_record(500_000))?)?,
        (0, 0)
    );
    Runtime::new()?.block_on(async {
        let mut api = Api::open(&server).await?;
        api.call_ok("STREAM.MSG.GET.t", &json!({"seq": 30})).await?;
        api.call_ok("STREAM.MSG.DELETE.t", &json!({"seq": 2})).await?;
        api.consumer("t", "c", json!({"ack_policy": "explicit"})).await?;
        let (messages, _) = api.fetch("t", "c", json!({"batch": 29})).await?;
        assert!(messages.len() == 29 && messages.iter().all(|message| message.payload.len() == 500_000));
        let info = api.consumer_info("t", "c").await?;
        assert_eq!([&info["num_pending"], &info["num_ack_pending"]], [0, 29]);
        anyhow::Ok(())
    })?;
    assert_eq!(client.fetch("t", 0, 1)? / 500_000, 29);
    assert_healthy(&server)
}

#[test]
fn at_the_store_limit_only_existing_groups_commit() -> Result<()> {
    let server = start("streams: {max_store: 1MiB}")?;
    Kafka::connect(&endpoint(&server, "guest"))?.create_topic("t", &[])?;
    let mut client = Client::open(&server)?;
    // Send FindCoordinator (API key 10), then OffsetCommit (8). Its metadata is larger than the batch that no longer fits.
    client.send(10, 0, &encode_string("old"))?;
    client.read_response()?;
    let commit = |client: &mut Client, group: &str| {
        let request = [
            encode_string(group),
            encode_i32s(&[-1]),
            encode_string(""),
            encode_i32s(&[-1, -1]),
            encode_array(1, &encode_string("t")),
            encode_i32s(&[1, 0, 0, 1]),
            encode_string(&"m".repeat(4096)),
        ];
        client.send(8, 2, &request.concat())?;
        let response = client.read_response()?;
        anyhow::Ok(response[response.len() - 2..].to_vec())
    };
    assert_eq!(commit(&mut client, "old")?, [0, 0]);
    let value = "x".repeat(50);
    let records = batch((-1, -1), &[value.as_str(); 50]);
    let mut code = 0_i16;
    while code == 0 {
        code = client.produce("t", &records)?.0;
    }
    assert_eq!(code.to_be_bytes(), POLICY_VIOLATION);
    assert_eq!(commit(&mut client, "old")?, [0, 0]);
    assert_eq!(commit(&mut client, "new")?, POLICY_VIOLATION);
    Ok(())
}

#[test]
fn account_limits_apply_to_records_and_topics() -> Result<()> {
    let config = |enabled: bool| {
        format!(
            "auth: {{accounts: [{{name: A, max_payload: 1KiB}}], users: [{{name: a, password: a, account: A}}]}}\n\
         streams: {{accounts: [{{name: A, enabled: {enabled}, max_streams: 4, max_store: 10MiB}}]}}"
        )
    };
    let server = start(&config(true))?;
    let mut client = login(&server, "PLAIN", "\0a\0a")?.unwrap();
    let create = |client: &mut Client, partitions, retention_bytes: &str| {
        let settings = encode_array(
            1,
            &[encode_string("retention.bytes"), encode_string(retention_bytes)].concat(),
        );
        client.send(
            19,
            2,
            &[
                encode_array(1, &encode_string("t")),
                encode_i32s(&[partitions]),
                vec![0, 1],
                encode_i32s(&[0]),
                settings,
                encode_i32s(&[30_000]),
                vec![0],
            ]
            .concat(),
        )?;
        anyhow::Ok(client.read_response()?[11..13].to_vec())
    };
    assert_eq!(create(&mut client, 5, "-1")?, POLICY_VIOLATION);
    // At 6 MB per partition, only the first of three fits the account's 10 MiB storage limit.
    assert_eq!(create(&mut client, 3, "6000000")?, POLICY_VIOLATION);
    assert_eq!(create(&mut client, 1, "-1")?, [0, 0]);
    // CreatePartitions (API key 37) must not exceed the account's limit of four streams either.
    client.send(
        37,
        0,
        &[
            encode_array(1, &encode_string("t")),
            encode_i32s(&[5, -1, 30_000]),
            vec![0],
        ]
        .concat(),
    )?;
    assert_eq!(client.read_response()?[11..13], POLICY_VIOLATION);
    let names = Runtime::new()?.block_on(async {
        Api::login(&server, r#""user":"a","pass":"a""#)
            .await?
            .call_ok("STREAM.NAMES", &Value::Null)
            .await
    })?;
    assert_eq!(names["streams"], json!(["t"]));

    assert_eq!(client.produce("t", &gzip_batch(10, &encode_record(1024))?)?.0, 0);
    assert_eq!(
        client.produce("t", &gzip_batch(1, &encode_record(1025))?)?.0,
        MESSAGE_TOO_LARGE
    );
    let mut plain = Kafka::connect(&endpoint(&server, "a"))?;
    assert!(plain.send("t", &Message::new("x".repeat(1025))).is_err());
    reload(&server, &config(false))?;
    assert!(
        plain.send("t", &Message::new("x")).is_err()
            && plain.resume("t", "").is_err()
            && plain.create_topic("u", &[]).is_err()
    );
    Ok(())
}
