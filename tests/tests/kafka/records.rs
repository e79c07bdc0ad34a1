//! Records as seen by kcat and by NATS clients.

use anyhow::{Context, Result};
use mainstem_tests::jetstream::{Api, payload_texts};
use mainstem_tests::kafka::{Client, kcat, start};
use mainstem_tests::server::Signal;
use mainstem_tests::watch;
use serde_json::json;

const LINES: usize = 200;

fn lines(prefix: &str) -> String {
    (0..LINES).map(|number| format!("{prefix} {number}\n")).collect()
}

#[test]
fn records_round_trip_with_every_compression() -> Result<()> {
    let server = start("")?;
    for compression in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let topic = format!("t.{compression}");
        let sent = lines(compression);
        kcat(&server, &["-t", &topic, "-P", "-z", compression], &sent)?;
        assert_eq!(kcat(&server, &["-t", &topic, "-C", "-e", "-q"], "")?, sent);
        let middle = kcat(
            &server,
            &["-t", &topic, "-C", "-e", "-q", "-o", "150", "-c", "1"],
            "",
        )?;
        assert_eq!(middle, format!("{compression} 150\n"));
    }
    Ok(())
}

#[test]
fn acknowledged_records_survive_a_crash() -> Result<()> {
    let mut server = start("")?;
    for signal in [Signal::KILL, Signal::TERM] {
        kcat(&server, &["-t", "t", "-P"], &lines("a"))?;
        server.restart(signal)?;
    }
    let all = kcat(&server, &["-t", "t", "-C", "-e", "-q"], "")?;
    assert_eq!(all, lines("a").repeat(2));
    Ok(())
}

#[test]
fn parallel_disk_reads_return_all_records_in_order() -> Result<()> {
    let server = start("streams: { tail: 1MiB, log_cache: 1MiB }")?;
    let mut sent = String::new();
    // Vary the log entry sizes widely, and interleave entries of another topic.
    for (round, batch) in [3, 900, 40, 600, 1, 250].into_iter().enumerate() {
        let line = |number| format!("{round} {number:01000}\n");
        let some: String = (0..1800).map(line).collect();
        let batch = format!("batch.num.messages={batch}");
        kcat(&server, &["-t", "t", "-P", "-X", &batch], &some)?;
        kcat(&server, &["-t", "other", "-P"], &lines("other"))?;
        sent += &some;
    }
    for max_bytes in ["20000", "1048576", "8000000"] {
        let max_bytes = format!("max.partition.fetch.bytes={max_bytes}");
        let all = kcat(&server, &["-t", "t", "-C", "-e", "-q", "-X", &max_bytes], "")?;
        assert!(all == sent, "{max_bytes}: {} bytes of {}", all.len(), sent.len());
    }
    Ok(())
}

#[test]
fn a_fetch_reads_ahead_for_the_next_one() -> Result<()> {
    let mut server = start("")?;
    let batch: String = (0..100).map(|number| format!("{number:01000}\n")).collect();
    for _ in 0..30 {
        kcat(&server, &["-t", "t", "-P"], &batch)?;
    }
    server.restart(Signal::TERM)?;
    let mut client = Client::open(&server)?;
    let mut disk_reads_after = |offset, max_bytes| -> Result<u64> {
        assert!(client.fetch("t", offset, max_bytes)? > 1000);
        // The next request on the connection is handled only after the fetch's read-ahead has finished.
        client.leader("t")?;
        let metrics = watch::get_text(&server, "/metrics")?;
        let mut lines = metrics.lines();
        let reads = lines.find_map(|line| line.strip_prefix(r#"mainstem_log_reads_total{from="disk"} "#));
        Ok(reads.context("no reads")?.parse()?)
    };
    let before = disk_reads_after(0, 1 << 20)?;
    assert_eq!(disk_reads_after(1700, 1)?, before);
    assert!(disk_reads_after(2700, 1)? > before);
    Ok(())
}

#[tokio::test]
async fn nats_clients_read_a_topic_one_record_at_a_time() -> Result<()> {
    let server = start("")?;
    for compression in ["none", "zstd"] {
        let send = ["-t", "a.b", "-P", "-z", compression, "-K", ":", "-H", "kind=x"];
        kcat(&server, &send, "k1:one\nk2:two\nk3:three\n")?;
    }
    let mut api = Api::open(&server).await?;
    api.consumer("a=b", "c", json!({"ack_policy": "explicit"}))
        .await?;
    let (got, _) = api.fetch("a=b", "c", json!({"batch": 6})).await?;
    assert_eq!(
        payload_texts(&got),
        ["one", "two", "three", "one", "two", "three"]
    );
    assert_eq!(got[4].subject, "a.b");
    assert_eq!(
        (got[4].header("Kafka-Key"), got[4].header("kind")),
        (Some("k2"), Some("x"))
    );
    // A topic's stream does not capture NATS publishes.
    api.send("a.b", "live").await?;
    api.send("a=b", "live").await?;
    assert_eq!(api.state("a=b").await?["messages"], 6);
    // A message deleted through JetStream is not returned to Kafka consumers.
    let delete_request = json!({"seq": 2});
    api.call_ok("STREAM.MSG.DELETE.a=b", &delete_request).await?;
    let left = kcat(&server, &["-t", "a.b", "-C", "-e", "-q", "-f", "%o %k %s\n"], "")?;
    assert_eq!(left, "0 k1 one\n2 k3 three\n3 k1 one\n4 k2 two\n5 k3 three\n");
    Ok(())
}

#[tokio::test]
async fn a_jetstream_stream_is_accessible_as_a_topic() -> Result<()> {
    let server = start("")?;
    let mut api = Api::open(&server).await?;
    api.stream("ORDERS", json!({"subjects": ["orders.>"]})).await?;
    for (subject, text) in [("orders.new", "a book"), ("orders.old", "a pen")] {
        api.publish_stored(subject, text).await?;
    }
    let read = |extra_args: &[&str]| {
        let arguments = [
            &["-t", "ORDERS", "-C", "-e", "-q", "-f", "%o %k %s\n"][..],
            extra_args,
        ]
        .concat();
        kcat(&server, &arguments, "")
    };
    assert_eq!(read(&[])?, "0 orders.new a book\n1 orders.old a pen\n");
    assert_eq!(read(&["-o", "1"])?, "1 orders.old a pen\n");
    // A record has no subject, so producing to a stream with a wildcard subject is refused.
    let refused = kcat(&server, &["-t", "ORDERS", "-P"], "x\n").unwrap_err();
    assert!(format!("{refused:#}").contains("topic"), "{refused:#}");
    api.stream("ONE", json!({"subjects": ["one.only"]})).await?;
    kcat(&server, &["-t", "ONE", "-P"], "x\ny\n")?;
    api.publish_stored("one.only", "z").await?;
    api.consumer("ONE", "c", json!({"ack_policy": "explicit"}))
        .await?;
    let (got, _) = api.fetch("ONE", "c", json!({"batch": 3})).await?;
    assert_eq!(payload_texts(&got), ["x", "y", "z"]);
    assert!(got.iter().all(|message| message.subject == "one.only"));
    assert_eq!(kcat(&server, &["-t", "ONE", "-C", "-e", "-q"], "")?, "x\ny\nz\n");
    Ok(())
}
