//! Neither a bucket that hangs nor a clean stop uses up the deliveries of a share group's record.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use mainstem_tests::bucket::Fault;
use mainstem_tests::clients::Client::Python;
use mainstem_tests::kafka;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Signal;

use super::support::Site;

const SHORT_LOCK_MS: &str = "1000";
const LONG_LOCK_MS: &str = "3600000";

fn worker(site: &Site, lock_ms: &str, step: &str) -> Result<Command> {
    let mut command = Python.program("kafka_share_step")?;
    command.args([&kafka::address(&site.nodes[0])?.to_string(), "t", lock_ms, step]);
    Ok(command)
}

/// Fetches and releases a record, and returns its offset and delivery count.
fn fail_once(site: &Site) -> Result<String> {
    kafka::run(&mut worker(site, LONG_LOCK_MS, "release")?, "")
}

#[test]
fn a_lock_that_expires_while_the_bucket_hangs_is_not_a_delivery() -> Result<()> {
    let mut site = Site::start()?;
    site.offloaded_topic()?;
    assert_eq!(fail_once(&site)?, "offset 0, delivery 1\n");
    site.restart()?;
    site.bucket.inject(Fault::Hang);
    kafka::run(&mut worker(&site, SHORT_LOCK_MS, "try")?, "")?;
    site.bucket.heal();
    assert_eq!(fail_once(&site)?, "offset 0, delivery 2\n");
    Ok(())
}

#[test]
fn a_clean_stop_does_not_count_the_delivery_that_it_interrupts() -> Result<()> {
    let mut site = Site::start()?;
    site.offloaded_topic()?;
    let mut holder = worker(&site, LONG_LOCK_MS, "hold")?
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .timed_spawn()?;
    let mut held = String::new();
    BufReader::new(holder.stdout.take().context("no output")?).read_line(&mut held)?;
    site.nodes[0].restart(Signal::TERM)?;
    holder.wait_with_output()?;
    assert_eq!(held, "offset 0, delivery 1\n");
    assert_eq!(fail_once(&site)?, held);
    Ok(())
}
