//! Tests of `nats trace`: nodes report a message's path, and trace-only messages are not delivered.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::server::Server;
use mainstem_tests::wire::Wire;
use serde_json::{Value, json};
use tokio::net::TcpStream;

/// Builds an `HPUB` whose trace reports go to the subject `told`.
fn traced_publish(subject: &str, trace_only: bool) -> String {
    let trace_only = if trace_only {
        "Nats-Trace-Only: true\r\n"
    } else {
        ""
    };
    let headers = format!("NATS/1.0\r\nNats-Trace-Dest: told\r\n{trace_only}\r\n");
    let size = headers.len();
    format!("HPUB {subject} {size} {}\r\n{headers}x\r\n", size + 1)
}

async fn subscriber(node: &Server, name: &str, lines: &str) -> Result<Wire<TcpStream>> {
    let mut wire = Wire::login(node.nats_address()?, &format!(r#""name":"{name}""#)).await?;
    wire.send(lines).await?;
    wire.round_trip().await?;
    Ok(wire)
}

async fn next_trace_report(wire: &mut Wire<TcpStream>) -> Result<Value> {
    let message = wire.message().await?;
    ensure!(message.subject == "told", "{message:?}");
    Ok(serde_json::from_slice(&message.payload)?)
}

/// Returns the report's events of type `kind`, sorted and reduced to their deterministic fields.
fn events(report: &Value, kind: &str) -> Result<Vec<String>> {
    let all = report["events"].as_array().context("events")?;
    let matching = all.iter().filter(|event| event["type"] == kind);
    let mut matching: Vec<String> = matching
        .map(|event| {
            let part = |name: &str| event[name].as_str().unwrap_or("-").to_owned();
            ["name", "sub", "queue", "hop", "stream", "error"]
                .map(part)
                .join(" ")
        })
        .collect();
    matching.sort();
    Ok(matching)
}

#[tokio::test]
async fn trace_only_message_is_not_delivered() -> Result<()> {
    let server = Cluster::start_standalone()?;
    let mut tracer = subscriber(&server, "teller", "SUB told 1\r\nSUB r 2\r\n").await?;
    // More connections than workers, so that each worker has some.
    let mut others = Vec::new();
    for number in 0..4 {
        let name = format!("other-{number}");
        others.push(subscriber(&server, &name, "SUB a.* 1\r\nSUB a.b group 2\r\n").await?);
    }
    let create = r#"{"name":"S","subjects":["a.b"]}"#;
    let request = format!("PUB $JS.API.STREAM.CREATE.S r {}\r\n{create}\r\n", create.len());
    tracer.send(request).await?;
    tracer.message().await?;
    for trace_only in [true, false] {
        tracer.send(traced_publish("a.b", trace_only)).await?;
        let report = next_trace_report(&mut tracer).await?;
        assert_eq!(
            report["request"]["header"]["Nats-Trace-Dest"],
            json!(["told"]),
            "{report}"
        );
        let egress = events(&report, "eg")?;
        assert_eq!(egress.len(), 5, "{report}");
        for number in 0..4 {
            ensure!(
                egress.contains(&format!("other-{number} a.* - - - -")),
                "{report}"
            );
        }
        assert_eq!(
            egress.iter().filter(|event| event.contains("a.b group")).count(),
            1,
            "{report}"
        );
        assert_eq!(events(&report, "js")?, ["- - - - S -"], "{report}");
    }
    let mut received = 0;
    for other in &mut others {
        received += other.round_trip().await?.len();
    }
    assert_eq!(
        received, 5,
        "the second one is delivered: to each, and to one of the group"
    );
    let request = "PUB $JS.API.STREAM.INFO.S r 0\r\n\r\n";
    tracer.send(request).await?;
    let info: Value = serde_json::from_slice(&tracer.message().await?.payload)?;
    assert_eq!(info["state"]["messages"], 1, "{info}");
    // A trace-only API request is not executed.
    tracer
        .send(traced_publish("$JS.API.STREAM.DELETE.S", true))
        .await?;
    assert_eq!(events(&next_trace_report(&mut tracer).await?, "si")?.len(), 1);
    tracer.send(request).await?;
    let info: Value = serde_json::from_slice(&tracer.message().await?.payload)?;
    assert_eq!(info["config"]["name"], "S", "{info}");
    Ok(())
}

#[tokio::test]
async fn each_node_reports_its_own_hop() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let mut tracer = subscriber(cluster.node(0), "teller", "SUB told 1\r\n").await?;
        let mut remote_subscriber =
            subscriber(cluster.node(1), "there", "SUB a.b 1\r\nSUB a.b group 2\r\n").await?;
        let deadline = Deadline::start();
        // Retry until both remote subscriptions have propagated. Before that, only the local node reports, or the remote report
        // is incomplete.
        let (local, remote) = loop {
            deadline.check()?;
            tracer.send(traced_publish("a.b", true)).await?;
            let first = next_trace_report(&mut tracer).await?;
            let (local, remote) = if first["hops"] == 1 {
                (first, next_trace_report(&mut tracer).await?)
            } else if first["request"]["header"]["Nats-Trace-Hop"] == json!(["1"]) {
                (next_trace_report(&mut tracer).await?, first)
            } else {
                continue;
            };
            if events(&remote, "eg")?.len() == 2 {
                break (local, remote);
            }
        };
        let local = &local;
        let remote = &remote;
        let egress = events(local, "eg")?;
        assert_eq!(egress.len(), 1, "{local}");
        let name = remote["server"]["name"].as_str().context("a name")?;
        assert_eq!(egress, [format!("{name} - - 1 - -")]);
        assert_eq!(
            remote["request"]["header"]["Nats-Trace-Hop"],
            json!(["1"]),
            "{remote}"
        );
        let reached = events(remote, "eg")?;
        assert_eq!(
            reached,
            ["there a.b - - - -", "there a.b group - - -"],
            "{remote}"
        );
        assert_eq!(remote_subscriber.round_trip().await?, [], "it goes nowhere");
        tracer.send(traced_publish("a.b", false)).await?;
        assert_eq!(remote_subscriber.message().await?.payload, b"x");
        assert_eq!(remote_subscriber.message().await?.payload, b"x");
        Ok(())
    })
    .await
}
