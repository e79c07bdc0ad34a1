//! Tests against a real S3 server, which also checks the requests' signatures.

use anyhow::{Context, Result, ensure};
use mainstem_tests::bucket::SeaweedFs;
use mainstem_tests::kafka;
use mainstem_tests::protocols::numbered::Topic;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use serde_json::json;

use super::support::{MIB, TIERED, await_remote_bytes, config, metric, produce_paced};

#[test]
#[ignore = "needs SeaweedFS: make test-tier"]
fn objects_are_written_read_listed_and_deleted() -> Result<()> {
    let mut store = SeaweedFs::start()?;
    let mut nodes = [kafka::start(&config(
        store.settings(),
        json!({"object_size": "4MiB"}),
    ))?];
    let mut topic = Topic::create(&nodes, "t", TIERED)?;
    let records = produce_paced(&nodes, &mut topic, 32 * MIB, u64::MAX)?;
    await_remote_bytes(&nodes, "t", 20 * MIB).with_context(|| nodes[0].log())?;
    topic.check(0..records)?;

    store.kill()?;
    store.start_again()?;
    nodes[0].restart(Signal::KILL)?;
    let mut topic = Topic::open(&nodes, "t")?;
    topic.check(0..records).with_context(|| nodes[0].log())?;
    let await_requests = |operation: &str, min: u64| {
        retry(WAIT_TIMEOUT, || {
            let label = format!("operation=\"{operation}\"");
            let requests = metric(&nodes, "requests_total", &label).unwrap_or(0);
            let errors = metric(&nodes, "request_errors_total", &label).unwrap_or(0);
            ensure!(
                requests >= errors + min,
                "{operation}: {requests} requests, {errors} errors"
            );
            Ok(())
        })
        .with_context(|| nodes[0].log())
    };
    // The second check shows that the first has been evaluated.
    await_requests("list", 2)?;
    assert_eq!(metric(&nodes, "alarm", "object_damaged"), Some(0));
    topic.delete()?;
    await_requests("delete", 5)
}

#[test]
#[cfg(can_mount)]
#[ignore = "needs SeaweedFS: make test-tier"]
fn ten_times_a_small_disk_is_written_and_read_back() -> Result<()> {
    // Besides the local records, the disk holds up to 128 MiB of unpurged log, and segments that are not cleaned yet.
    const DISK_MIB: u64 = 400;
    let store = SeaweedFs::start()?;
    let launch = kafka::launch(&config(store.settings(), json!({"object_size": "32MiB"})))?;
    let _mount = mainstem_tests::mount::Mount::new(launch.dir(), DISK_MIB)?;
    let nodes = [launch.args(["--max-store", "300MiB"]).start()?];
    let mut topic = Topic::create(&nodes, "t", TIERED)?;
    let records =
        produce_paced(&nodes, &mut topic, 10 * DISK_MIB * MIB, 160 * MIB).with_context(|| nodes[0].log())?;
    topic.check(0..records).with_context(|| nodes[0].log())
}
