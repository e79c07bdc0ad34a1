//! Compression, measured by the size of the log's segment files.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::jetstream::{Api, start};
use mainstem_tests::server::Signal;
use serde_json::json;

use crate::jetstream_features::support;

const SEGMENT_BYTES: u64 = 16 << 20;

/// Returns the size of the largest fully written SST file under `path`.
fn largest_sst_bytes(path: &Path) -> Result<u64> {
    const FOOTER_MAGIC: [u8; 8] = 0x88e2_41b7_85f4_cff7_u64.to_le_bytes();
    if path.is_dir() {
        return path.read_dir()?.try_fold(0, |largest, entry| {
            Ok(largest_sst_bytes(&entry?.path())?.max(largest))
        });
    }
    if path.extension().is_none_or(|extension| extension != "sst") {
        return Ok(0);
    }
    let bytes = std::fs::read(path)?;
    Ok(if bytes.ends_with(&FOOTER_MAGIC) {
        bytes.len() as u64
    } else {
        0
    })
}

/// Fills one segment with JSON lines, checks them after a crash, and returns the size of its file.
async fn measure_segment_bytes(compression: &str) -> Result<u64> {
    let lines = (0..1000)
        .map(|id| format!(r#"{{"order":{id},"status":"shipped","warehouse":"north","currency":"EUR"}}"#));
    let payload = lines.collect::<Vec<_>>().join("\n");
    let mut server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({"compression": compression, "allow_direct": true}))
        .await?;
    for _ in 0..SEGMENT_BYTES / payload.len() as u64 + 10 {
        api.publish_stored("s.a", &payload).await?;
    }
    let bytes = support::retry("the segment is flushed", async || {
        Some(largest_sst_bytes(server.dir())?)
            .filter(|bytes| *bytes > SEGMENT_BYTES / 100)
            .context("no segment file")
    })
    .await?;
    server.restart(Signal::KILL)?;
    support::retry("a message is intact", async || {
        let mut api = Api::open(&server).await?;
        let got = api
            .request("$JS.API.DIRECT.GET.s", &[], br#"{"seq":100}"#)
            .await?;
        ensure!(got.text() == payload, "status {:?}", got.status());
        Ok(bytes)
    })
    .await
}

#[tokio::test]
async fn compressed_segments_take_less_disk() -> Result<()> {
    let plain = measure_segment_bytes("none").await?;
    let compressed = measure_segment_bytes("s2").await?;
    ensure!(
        compressed * 4 < plain,
        "{compressed} bytes compressed, {plain} plain"
    );
    Ok(())
}
