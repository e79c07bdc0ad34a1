//! Forms a cluster from broker processes and waits until it is ready.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::Target;
use crate::compare::broker::START_STOP_TIMEOUT;
use crate::jetstream::api::Api;
use crate::poll::sleep;
use crate::routes;

/// Maximum number of replicas of a stream.
const MAX_REPLICAS: usize = 5;
/// Timeout of each API request in a readiness check.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Returns the nats-server flags that make node `index` a member of the cluster whose route ports are `ports`.
pub fn flags(index: usize, ports: &[u16]) -> Vec<String> {
    let urls: Vec<String> = ports
        .iter()
        .map(|port| format!("nats://127.0.0.1:{port}"))
        .collect();
    [
        ("--name", format!("n{}", index + 1)),
        ("--cluster_name", "bench".to_owned()),
        ("--cluster", urls[index].clone()),
        ("--routes", urls.join(",")),
    ]
    .into_iter()
    .flat_map(|(flag, value)| [flag.to_owned(), value])
    .collect()
}

/// Waits until messages are routed between all nodes and a stream can be replicated to all of them.
///
/// # Errors
/// The cluster is not ready in time.
pub fn await_ready(target: &Target) -> Result<()> {
    routes::await_propagation(target)?;
    let until = Instant::now() + START_STOP_TIMEOUT;
    while let Err(error) = try_stream(target) {
        if Instant::now() > until {
            return Err(error.context("cannot create a stream replicated to all nodes"));
        }
        sleep(RETRY_DELAY);
    }
    Ok(())
}

/// Creates and deletes a stream replicated to all nodes. Safe to retry after a partial failure.
fn try_stream(target: &Target) -> Result<()> {
    const NAME: &str = "bench-ready";
    let mut api = Api::connect(target.address(0))?;
    api.set_timeout(REQUEST_TIMEOUT)?;
    let config = json!({
        "name": NAME, "subjects": [NAME], "storage": "file", "retention": "limits", "discard": "old",
        "max_age": 0, "max_msgs": -1, "max_bytes": -1, "num_replicas": target.addresses.len().min(MAX_REPLICAS),
    });
    api.request(&format!("$JS.API.STREAM.CREATE.{NAME}"), &config)
        .context("creating a stream")?;
    api.request(&format!("$JS.API.STREAM.DELETE.{NAME}"), &json!({}))
        .context("deleting a stream")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_have_own_cluster_port_and_routes_to_all_nodes() {
        assert_eq!(
            flags(1, &[7, 8, 9]).join(" "),
            "--name n2 --cluster_name bench --cluster nats://127.0.0.1:8 \
             --routes nats://127.0.0.1:7,nats://127.0.0.1:8,nats://127.0.0.1:9"
        );
    }
}
