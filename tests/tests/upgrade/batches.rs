//! Malformed Kafka batches that an older release accepted do not block readers.

use std::io::Write as _;

use anyhow::{Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use mainstem_tests::binaries;
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::{Client, batch, kcat, start_cluster_binary};
use mainstem_tests::operator::until;
use mainstem_tests::server::{Server, Signal};
use serde_json::{Value, json};

const TOPICS: [&str; 2] = ["file", "memory"];
const MIB: usize = 1 << 20;

fn varint(value: usize) -> Vec<u8> {
    let mut rest = value << 1;
    let mut bytes = Vec::new();
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}

/// Encodes `count` Kafka records, each with a value of 1 MiB.
fn encode_records(count: usize) -> Vec<u8> {
    let record = |number| {
        let body = [vec![0, 0], varint(number), vec![1], varint(MIB), vec![0; MIB + 1]].concat();
        [varint(body.len()), body].concat()
    };
    (0..count).map(record).collect::<Vec<_>>().concat()
}

fn gzip_batch(count: usize, records: &[u8]) -> Result<Vec<u8>> {
    let mut header = batch((-1, 0), &[]);
    header[22] = 1;
    header[23..27].copy_from_slice(&(count as u32 - 1).to_be_bytes());
    header[57..61].copy_from_slice(&(count as u32).to_be_bytes());
    let mut encoder = GzEncoder::new(header, Compression::fast());
    encoder.write_all(records)?;
    let mut bytes = encoder.finish()?;
    let length = bytes.len() as u32 - 12;
    let checksum = crc32c::crc32c(&bytes[21..]);
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[17..21].copy_from_slice(&checksum.to_be_bytes());
    Ok(bytes)
}

async fn until_replicated(node: &Server) -> Result<()> {
    until("the memory stream is replicated", async || {
        let info = Api::open(node)
            .await?
            .call_ok("STREAM.INFO.memory", &Value::Null)
            .await?;
        Ok((0..2)
            .all(|at| info["cluster"]["replicas"][at]["current"] == true)
            .then_some(()))
    })
    .await
}

#[tokio::test]
#[ignore = "needs a binary that does not validate batches: make upgrade FROM=4662c1f"]
async fn readers_skip_malformed_batches() -> Result<()> {
    let mut nodes = start_cluster_binary(&binaries::previous()?.canonicalize()?)?;
    let batches = [
        batch((-1, 0), &["first"]),
        gzip_batch(1, b"??")?,
        gzip_batch(1, &varint(100 * MIB))?,
        gzip_batch(1, &varint(1_000 * MIB))?,
        gzip_batch(66, &[encode_records(65), b"??".to_vec()].concat())?,
        batch((-1, 0), &["last"]),
    ];
    for topic in TOPICS {
        let config = json!({"name": topic, "storage": topic, "num_replicas": 3});
        until("the stream exists", async || {
            Api::open(&nodes[0])
                .await?
                .call_ok(&format!("STREAM.CREATE.{topic}"), &config)
                .await
                .map(Some)
        })
        .await?;
        for batch in &batches {
            until("the leader stores the batch", async || {
                let stores = |node| {
                    matches!(
                        Client::open(node).and_then(|mut client| client.produce(topic, batch)),
                        Ok((0, _))
                    )
                };
                Ok(nodes.iter().any(stores).then_some(()))
            })
            .await?;
        }
    }
    until_replicated(&nodes[0]).await?;
    for node in &mut nodes {
        node.set_program(&binaries::broker()?.canonicalize()?);
        node.restart(Signal::TERM)?;
        until_replicated(node).await?;
    }
    let large: Vec<_> = (4..69).map(|offset| format!("{offset} {MIB}\n")).collect();
    for topic in TOPICS {
        kcat(&nodes[0], &["-t", topic, "-P", "-m", "30"], "new\n")?;
        let read = kcat(
            &nodes[0],
            &["-t", topic, "-C", "-e", "-q", "-m", "30", "-f", "%o %S\n"],
            "",
        )?;
        ensure!(
            read == format!("0 5\n{}70 4\n71 3\n", large.concat()),
            "{topic}: {read}"
        );
    }
    Ok(())
}
