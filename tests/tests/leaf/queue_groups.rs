//! How a queue group's messages are shared between the nodes of a cluster, and the sides of a leaf link.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Client, Endpoint, Nats, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::json;

use super::destinations::{active_node, start};
use crate::cross::brokers::{ADMIN, Brokers};

const JOBS: usize = 1000;

/// Connects a member of the group to each of the `nodes`.
fn join(side: &Brokers, nodes: &[usize], subject: &str, group: &str) -> Result<Vec<Nats>> {
    let mut members = Vec::new();
    for node in nodes {
        let mut member = Nats::connect(&side.endpoint(*node, ADMIN))?;
        member.join_queue_group(subject, group)?;
        members.push(member);
    }
    side.propagate_interest()?;
    Ok(members)
}

/// Publishes the jobs, and returns how many each member got. Fails unless each job arrives once.
fn shares(from: &Endpoint, subject: &str, members: &mut [Nats]) -> Result<Vec<usize>> {
    let mut publisher = Nats::connect(from)?;
    let publishes: Vec<_> = (0..JOBS)
        .map(|job| format!("PUB {subject} 4\r\n{job:04}\r\n"))
        .collect();
    publisher.send_and_flush(publishes.concat())?;
    let mut jobs = BTreeSet::new();
    let mut counts = vec![0; members.len()];
    retry(WAIT_TIMEOUT, || {
        for (member, count) in members.iter_mut().zip(&mut counts) {
            while let Some(job) = member.poll(Duration::from_millis(10))? {
                jobs.insert(job.body);
                *count += 1;
            }
        }
        ensure!(jobs.len() == JOBS, "jobs are missing: {counts:?}");
        Ok(())
    })?;
    assert_eq!(counts.iter().sum::<usize>(), JOBS);
    Ok(counts)
}

/// Checks the shares of five members, to within six standard deviations.
#[track_caller]
fn assert_even(shares: &[usize]) {
    assert!(
        shares.iter().all(|share| share.abs_diff(JOBS / 5) < 76),
        "{shares:?}"
    );
}

/// Makes a push consumer deliver the messages on `stored` to the group.
fn push_to_workers(node: &Endpoint) -> Result<()> {
    retry(WAIT_TIMEOUT, || {
        let mut client = Nats::connect(node)?;
        client.create_stream("S", json!({"subjects": ["stored"], "num_replicas": 1}))?;
        let config = json!({"deliver_subject": "jobs", "deliver_group": "workers", "ack_policy": "none"});
        client.create_consumer("S", "C", config)
    })
}

#[test]
fn messages_are_spread_by_members_on_the_publishers_side() -> Result<()> {
    let hub = start("hub", 1, None, json!({}))?;
    let leaf = start("leaf", 3, Some(&hub), json!({}))?;
    active_node(&leaf)?;
    let (up, down) = (hub.endpoint(0, ADMIN), leaf.endpoint(0, ADMIN));
    let mut members = join(&leaf, &[0, 1, 2, 2, 2], "jobs", "workers")?;
    down.propagate_interest(&up)?;
    assert_even(&shares(&up, "jobs", &mut members)?);

    let mut on_hub = join(&hub, &[0], "jobs", "workers")?;
    up.propagate_interest(&down)?;
    assert_eq!(shares(&up, "jobs", &mut on_hub)?, [JOBS]);
    assert_even(&shares(&down, "jobs", &mut members)?);
    push_to_workers(&down)?;
    assert_even(&shares(&down, "stored", &mut members)?);

    let mut responders = join(&leaf, &[0, 1], "ask", "fixture-0123456789abcdef")?;
    assert_eq!(shares(&down, "ask", &mut responders)?, [JOBS, 0]);
    Ok(())
}

#[test]
fn a_setting_prefers_the_publishers_node() -> Result<()> {
    let config = json!({
        "cluster": {"prefer_local_queue_members": true},
        "auth": {"users": [crate::cross::brokers::user(ADMIN)]},
    });
    let cluster = Brokers::start(3, &config)?;
    let node = cluster.endpoint(0, ADMIN);
    let mut members = join(&cluster, &[1, 2], "jobs", "workers")?;
    assert!(!shares(&node, "jobs", &mut members)?.contains(&0));
    members.extend(join(&cluster, &[0], "jobs", "workers")?);
    assert_eq!(shares(&node, "jobs", &mut members)?, [0, 0, JOBS]);
    push_to_workers(&node)?;
    assert!(shares(&node, "stored", &mut members)?.contains(&JOBS));
    Ok(())
}
