//! Copies of the consumer workload's stream: a mirror, and a stream that sources it through a work queue. Both must equal the
//! original.

use std::time::{Duration, Instant};

use anyhow::Result;
use mainstem_tests::jetstream::Api;
use serde_json::json;

use crate::torture::consumer::{self, Job};
use crate::torture::nodes::Nodes;
use crate::torture::run_state::{Findings, Violation, login, with_timeout};

const MIRROR_STREAM: &str = "jobs-mirror";
const WORK_QUEUE_STREAM: &str = "jobs-queue";
const SOURCED_STREAM: &str = "jobs-sourced";
pub const COPY_STREAMS: [&str; 2] = [MIRROR_STREAM, SOURCED_STREAM];
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn create(api: &mut Api, replicas: usize) -> Result<()> {
    for (name, mut config) in [
        (MIRROR_STREAM, json!({"mirror": {"name": consumer::STREAM}})),
        (
            WORK_QUEUE_STREAM,
            json!({"sources": [{"name": consumer::STREAM}], "retention": "workqueue"}),
        ),
        (SOURCED_STREAM, json!({"sources": [{"name": WORK_QUEUE_STREAM}]})),
    ] {
        // Skip streams that an earlier attempt created. Creating the mirror again would conflict in `mirror_direct`, which it
        // inherits once the origin exists.
        if api.state(name).await.is_err() {
            config["subjects"] = json!([]);
            config["num_replicas"] = replicas.into();
            config["allow_direct"] = true.into();
            api.stream(name, config).await?;
        }
    }
    Ok(())
}

/// Waits until `copy` reaches sequence `last`. A timeout is ignored, because [`check`] reports the missing messages.
pub async fn await_copy(nodes: &Nodes, copy: &str, last: u64) {
    let begun = Instant::now();
    while begun.elapsed() < CATCH_UP_TIMEOUT {
        let state = with_timeout(CATCH_UP_TIMEOUT, async {
            login(nodes.address(0)).await?.state(copy).await
        })
        .await;
        if state.is_ok_and(|state| state["last_seq"].as_u64() >= Some(last)) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

pub fn check(name: &str, original: &[Job], copy: &[Job], findings: &Findings) {
    let differs = original.iter().zip(copy).find(|(one, other)| one != other);
    let describe = || {
        format!(
            "{name} has {} of {} messages; first difference: {differs:?}",
            copy.len(),
            original.len()
        )
    };
    findings.check(copy.len() >= original.len(), Violation::Lost, describe);
    findings.check(copy.len() <= original.len(), Violation::Twice, describe);
    findings.check(differs.is_none(), Violation::Diverged, describe);
}
