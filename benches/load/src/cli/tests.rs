//! Tests that `mainstem bench` command lines produce the expected jobs.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use clap::Parser;

use super::*;
use crate::args::Common;
use crate::job::Job;
use crate::publish::Stop;

#[derive(Parser)]
struct Program {
    #[command(flatten)]
    args: Args,
}

fn parse(line: &str) -> Result<(Common, Job)> {
    let words = ["bench"].into_iter().chain(line.split(' '));
    Program::try_parse_from(words)?.args.work.into_broker_and_job()
}

fn check_flow(line: &str, expected: &str) {
    let (_, Job::Flow(flow)) = parse(line).unwrap() else {
        panic!("{line} is another job");
    };
    assert_eq!(flow.title(), expected, "{line}");
}

#[test]
fn the_command_is_consistent() {
    <Program as clap::CommandFactory>::command().debug_assert();
}

#[test]
fn flow_titles() {
    check_flow("pub --size 16", "1 publishing, 16 B");
    check_flow("pubsub", "1:1, 128 B");
    check_flow("pubsub 8:8 --size 1KiB", "8:8, 1024 B");
    check_flow("pubsub 8:8 --one-subject", "8:8, 128 B, one subject");
    check_flow(
        "pubsub --extra-subs 200000",
        "1:1, 128 B, 200,000 other subscriptions",
    );
    check_flow("fanout 1000", "1:1000, 128 B");
    check_flow(
        "fanout 9 --spread 64 --own-ids",
        "1:9, 128 B, 64 subjects in turn, own ids",
    );
    check_flow("queue 2:8 --groups 2", "2:8 in 2 queue groups, 128 B");
}

#[test]
fn stream_benchmark_titles() {
    for (line, expected) in [
        ("store", "1 publishing, 500 in flight, 128 B"),
        (
            "store --publishers 100 --outstanding 1",
            "100 publishing one at a time, 128 B",
        ),
        (
            "store --streams 10000 --memory",
            "1 publishing, 500 in flight, 128 B, 10,000 streams in turn, in memory",
        ),
        (
            "store --subjects 10000",
            "1 publishing, 500 in flight, 128 B, 10,000 subjects in turn",
        ),
        (
            "store --publishers 16 --rate 60000 --replicas 3",
            "16 publishing 60,000/s, 128 B, R3",
        ),
        ("streams 1000 --replicas 3", "1,000 streams held, R3"),
        (
            "kill-leader --replicas 3",
            "1 publishing while the leader is killed, 128 B, R3",
        ),
        ("put --clients 64 --keys 5", "KV put, 64 clients, 5 keys, 128 B"),
        (
            "put --outstanding 9 --random",
            "KV put, 16 clients, 9 in flight each, 1,000 keys at random, 128 B",
        ),
        ("get", "KV get, 16 clients, 1,000 keys, 128 B"),
        ("replay --stored 10", "ordered replay of 10 x 128 B"),
        (
            "pull --stored 10 --size 1KiB",
            "pull, explicit ack, 4 clients, 10 x 1024 B",
        ),
    ] {
        let (_, job) = parse(line).unwrap();
        assert_eq!(job.title(), expected, "{line}");
    }
}

#[test]
fn stop_condition_is_a_count_or_a_duration() {
    for (line, expected) in [
        ("request", Stop::After(Duration::from_secs(3))),
        (
            "request --duration 500ms",
            Stop::After(Duration::from_millis(500)),
        ),
        ("request --msgs 10", Stop::AfterMessages(10)),
    ] {
        let (_, Job::Requests(requests)) = parse(line).unwrap() else {
            panic!("{line} is another job");
        };
        assert_eq!(requests.stop, expected, "{line}");
    }
    assert!(parse("request --msgs 10 --duration 1s").is_err());
}

#[test]
fn the_broker_is_named_by_urls_and_pids() {
    let target = |line| parse(line).unwrap().0.target();
    let one = target("idle 10 --url nats://u:p@h:1 --server-pid 42");
    assert_eq!((one.addresses[0].host.as_str(), one.addresses[0].port), ("h", 1));
    assert_eq!(one.server_pids, [42]);
    let three = target("idle --url h:1,h:2 --url h:3 --server-pid 7 --server-pid 8,9");
    assert_eq!([0, 1, 2].map(|index| three.address(index).port), [1, 2, 3]);
    assert_eq!(three.server_pids, [7, 8, 9]);
    assert_eq!(target("idle").addresses.len(), 1);
    assert!(parse("idle --url tls://h").is_err());
}

#[test]
fn mqtt_arguments_and_titles() {
    let split = |line: &str| {
        let words = ["bench", "mqtt"].into_iter().chain(line.split(' '));
        match Program::try_parse_from(words)?.args.work {
            Work::Mqtt { work } => Ok(work.into_broker_and_job()),
            _ => anyhow::bail!("{line} is other work"),
        }
    };
    for (line, expected) in [
        ("pubsub", "QoS 0, 1:1, 64 B"),
        ("pubsub 1:1000 --size 16", "QoS 0, 1:1000, 16 B"),
        ("pubsub --qos 1", "QoS 1, 1:1, 64 B, 100 in flight"),
        ("pubsub 2:2 --qos 2 --window 7", "QoS 2, 2:2, 64 B, 7 in flight"),
        ("idle 10", "10 idle connections"),
    ] {
        assert_eq!(split(line).unwrap().1.title(), expected, "{line}");
    }
    let (broker, _) = split("idle --url mqtt://u:p@h --server-pid 42").unwrap();
    let target = broker.target();
    assert_eq!((target.address(0).port, target.pid(0).unwrap()), (1883, 42));
    for line in ["pubsub --qos 3", "pubsub --window 0", "idle --url nats://h"] {
        assert!(split(line).is_err(), "{line}");
    }
}
