//! `mainstem bench` removes the backlogs and offline sessions that it creates.

use std::process::Command;

use mainstem_tests::binaries;
use mainstem_tests::jetstream::Api;
use mainstem_tests::process::Timed as _;
use serde_json::Value;

use super::operate::run_json;
use super::*;

fn bench(server: &Server, protocol: &str, work: &str) -> Result<Value> {
    let output = Command::new(std::fs::canonicalize(binaries::broker()?)?)
        .args(["bench", protocol])
        .args(work.split(' '))
        .args(["--url", &format!("{protocol}://{}", server.address(protocol)?)])
        .args(["--server-pid", &server.pid().to_string(), "--json"])
        .timed_output()?;
    assert!(output.status.success(), "{output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

#[test]
fn a_backlog_is_measured() -> Result<()> {
    let server = start("")?;
    let report = bench(&server, "amqp", "backlog 5000")?;
    assert_eq!(report["count"], 5000);
    assert!(report["idle"]["resident_bytes_each"].is_f64(), "{report}");
    assert_eq!(run_json(&server, "queue ls")?, Value::Array(Vec::new()));
    Ok(())
}

#[test]
fn amqp10_is_measured_with_and_without_outcomes() -> Result<()> {
    let server = start("")?;
    for work in ["queues 2", "fanout 2 --window 0 --auto-ack"] {
        let report = bench(&server, "amqp", &format!("{work} --amqp10 --msgs 3000"))?;
        assert_eq!(
            (&report["count"], &report["lost"]),
            (&6000.into(), &0.into()),
            "{report}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn offline_sessions_are_measured() -> Result<()> {
    let server = start("")?;
    let report = bench(&server, "mqtt", "offline 300 --duration 1ms")?;
    assert_eq!(report["count"], 300);
    assert!(report["idle"]["resident_bytes_each"].is_f64(), "{report}");
    // The one remaining message is the node's liveness record.
    let mut api = Api::open(&server).await?;
    api.until_state("$MQTT_sess", |state| state["messages"] == 1)
        .await?;
    Ok(())
}
