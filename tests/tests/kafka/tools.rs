//! Tests the broker and topic metadata that Kafka administration tools read.

use anyhow::{Result, ensure};
use mainstem_tests::kafka::{Client, start};
use serde_json::json;

use crate::management::support::Api;

const API_VERSIONS: i16 = 18;
const DESCRIBE_CONFIGS: i16 = 32;

fn contains(response: &[u8], part: &[u8]) -> bool {
    response.windows(part.len()).any(|window| window == part)
}

#[test]
fn the_broker_advertises_its_kafka_version() -> Result<()> {
    let server = start("")?;
    let mut client = Client::open(&server)?;
    // The ApiVersions bytes are the header's tagged fields, a software name and version, and the body's tagged fields.
    client.send(API_VERSIONS, 3, b"\0\x02x\x021\0")?;
    ensure!(contains(
        &client.read_response()?,
        b"metadata.version\0\x1e\0\x1e"
    ));
    // The DescribeConfigs request asks for all keys of one broker resource with an empty name.
    client.send(DESCRIBE_CONFIGS, 1, b"\0\0\0\x01\x04\0\0\xff\xff\xff\xff\0")?;
    let setting = b"inter.broker.protocol.version\0\x074.3-IV0";
    ensure!(contains(&client.read_response()?, setting));
    Ok(())
}

#[test]
fn a_topic_with_remote_storage_is_created_with_a_warning() -> Result<()> {
    let server = start("")?;
    let api = Api::new(&server)?;
    api.create("topics", &json!({"name": "plain"}))?;
    let settings = json!({"remote.storage.enable": "true"});
    api.create("topics", &json!({"name": "archive", "settings": settings}))?;
    let line = server.await_log("no bucket is configured")?;
    ensure!(line.contains("archive"), "{line}");
    let warnings = api.get("topic?name=archive")?["warnings"].to_string();
    ensure!(warnings.contains("no bucket is configured"), "{warnings}");
    assert_eq!(api.get("topic?name=archive")?["tier"]["remote_bytes"], 0);
    let plain = api.get("topic?name=plain")?;
    assert_eq!(plain["warnings"], json!([]));
    assert_eq!(plain.get("tier"), None);
    Ok(())
}
