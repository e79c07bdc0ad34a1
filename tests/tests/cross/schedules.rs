//! Tests of message schedules and TTLs, under permissions and across protocols.

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Client, Message, Nats, Protocol, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers};
use crate::cross::jetstream::{config, is_permissions_violation};

const PAST_SCHEDULE: &str = "@at 2001-01-01T00:00:00Z";

fn schedule_message(pattern: &str, target: &str) -> Message {
    Message::new("x")
        .with_header("Nats-Schedule", pattern)
        .with_header("Nats-Schedule-Target", target)
}

fn subject_counts(client: &mut Nats) -> Result<Value> {
    Ok(client.call("STREAM.INFO.s", &json!({"subjects_filter": ">"}))?["state"]["subjects"].take())
}

#[test]
fn permissions_hold_for_target_source_and_cancellation() -> Result<()> {
    let brokers = Brokers::start(1, &config(None))?;
    let connect = |user: &str| Nats::connect(&brokers.endpoint(0, user));
    let mut admin = connect(ADMIN)?;
    admin.create_stream("s", json!({"allow_msg_schedules": true}))?;
    connect("app")?.store("s.old", &schedule_message("@every 1s", "s.closed"))?;
    brokers.reload(&config(Some(
        json!({"publish": {"deny": ["s.closed"]}, "subscribe": {"deny": ["s.secret"]}}),
    )))?;
    brokers.server(0).await_log("message schedule is postponed")?;
    admin.call("STREAM.PURGE.s", &json!({"filter": "s.closed"}))?;

    for denied in [
        schedule_message(PAST_SCHEDULE, "s.closed"),
        schedule_message(PAST_SCHEDULE, "s.open").with_header("Nats-Schedule-Source", "s.secret"),
        Message::new("x")
            .with_header("Nats-Schedule-Next", "purge")
            .with_header("Nats-Scheduler", "s.closed"),
    ] {
        ensure!(
            is_permissions_violation(connect("app")?.store("s.new", &denied).map(|()| Value::Null)),
            "{denied:?}"
        );
    }
    connect("app")?.store(
        "s.new",
        &schedule_message(PAST_SCHEDULE, "s.open").with_header("Nats-Schedule-Source", "s.public"),
    )?;
    retry(WAIT_TIMEOUT, || {
        let found = subject_counts(&mut admin)?;
        ensure!(found == json!({"s.old": 1, "s.open": 1}), "{found}");
        Ok(())
    })
}

#[test]
fn every_protocol_sets_a_ttl_but_only_nats_schedules() -> Result<()> {
    let brokers = Brokers::start(1, &config(None))?;
    let endpoint = brokers.endpoint(0, ADMIN);
    let mut admin = Nats::connect(&endpoint)?;
    admin.create_stream(
        "s",
        json!({"subjects": ["in.*"], "allow_msg_schedules": true, "allow_msg_ttl": true}),
    )?;
    for protocol in Protocol::SUBJECT_BASED {
        let mut client = endpoint.connect(protocol)?;
        client.store(
            if protocol == Protocol::Nats {
                "in.schedule"
            } else {
                "in.text"
            },
            &schedule_message(PAST_SCHEDULE, "in.fired"),
        )?;
        client.store("in.brief", &Message::new("x").with_header("Nats-TTL", "1s"))?;
    }
    retry(WAIT_TIMEOUT, || {
        let found = subject_counts(&mut admin)?;
        ensure!(
            found == json!({"in.fired": 1, "in.text": Protocol::SUBJECT_BASED.len() - 1}),
            "{found}"
        );
        Ok(())
    })
}
