//! The health checks of RabbitMQ's management API.

use anyhow::{Result, ensure};
use mainstem_tests::http::Client;
use mainstem_tests::protocols::{Amqp, retry};
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{binaries, kafka};
use serde_json::{Value, json};

use crate::certificates::CertificateAuthority;
use crate::management::commands::run_ok;
use crate::management::support::endpoint;

const LEADERLESS: &str = "quorum-queues-without-elected-leaders";

/// Waits until a check answers with `status`, and returns its body.
fn await_status(server: &Server, check: &str, status: u16) -> Result<Value> {
    let api = Client::for_api(server, "management")?.login("sys", "sys");
    retry(WAIT_TIMEOUT, || {
        let response = api.get(&format!("/api/health/checks/{check}"))?;
        ensure!(response.status == status, "{check}: {}", response.text());
        response.json()
    })
}

#[test]
fn listeners_certificates_and_the_connection_limit_are_checked() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let tls = json!({"cert_file": authority.path("server.pem"), "key_file": authority.path("server.key")});
    let server = kafka::start(&json!({"amqp": {"max_connections": 1}, "mqtt": {"tls": tls}}).to_string())?;
    let port = server.address("mqtt")?.port();
    for (check, status) in [
        ("ready-to-serve-clients", 200),
        ("below-node-connection-limit", 200),
        ("node-is-quorum-critical", 200),
        ("reached-target-cluster-size", 200),
        ("metadata-store/initialized/with-data", 200),
        (&format!("port-listener/{port}"), 200),
        ("port-listener/1", 503),
        ("port-listener/65536", 400),
        ("protocol-listener/AMQP091,mqtts,mqtt%2Fssl,http", 200),
        ("certificate-expiration/1/days", 200),
        ("certificate-expiration/-1/days", 400),
        ("certificate-expiration/1/hours", 400),
        (&format!("{LEADERLESS}/vhost/missing"), 404),
        (&format!("{LEADERLESS}/all-vhosts/pattern/("), 400),
        ("local-alarms", 200),
        ("unknown", 404),
    ] {
        await_status(&server, check, status)?;
    }
    let protocols = await_status(&server, "protocol-listener/amqp,mqtt,amqp10,stream", 503)?;
    assert_eq!(protocols["missing"], json!(["mqtt", "stream"]));
    let expiring = await_status(&server, "certificate-expiration/4294967295/years", 503)?;
    assert_eq!(expiring["expired"][0]["port"], port);

    let _client = Amqp::connect(&endpoint(&server, "guest")?)?;
    await_status(&server, "below-node-connection-limit", 503)?;
    await_status(&server, "ready-to-serve-clients", 503)?;
    await_status(&server, "is-in-service", 200).map(drop)
}

#[test]
fn maintenance_and_lost_nodes_fail_their_checks() -> Result<()> {
    let users = "auth: {users: [{name: guest, password: guest}, {name: sys, password: sys, account: $SYS}]}";
    let nodes = kafka::start_cluster_with(&binaries::broker()?, users)?;
    let node = &nodes[0];
    for node in &nodes {
        await_status(node, "metadata-store/initialized", 200)?;
    }
    retry(WAIT_TIMEOUT, || {
        Amqp::connect(&endpoint(node, "guest")?)?.declare_queue("jobs", &[("x-queue-type", "quorum")])
    })?;
    await_status(node, "node-is-quorum-critical", 200)?;
    await_status(node, "reached-target-cluster-size", 200)?;
    await_status(&nodes[2], "is-in-service", 200)?;
    run_ok(node, "cluster maintenance n2 --user sys --password sys")?;
    for check in ["is-in-service", "ready-to-serve-clients"] {
        assert_eq!(
            await_status(&nodes[2], check, 503)?["reason"],
            "this node is in maintenance"
        );
    }

    nodes[2].signal(Signal::KILL)?;
    assert_eq!(
        await_status(node, "node-is-quorum-critical", 503)?["queues"][0]["name"],
        "jobs"
    );
    await_status(node, "reached-target-cluster-size", 503)?;
    await_status(node, &format!("{LEADERLESS}/all-vhosts/"), 200)?;

    nodes[1].signal(Signal::KILL)?;
    assert_eq!(
        await_status(node, &format!("{LEADERLESS}/vhost/%2F"), 503)?["queues"][0]["name"],
        "jobs"
    );
    await_status(node, &format!("{LEADERLESS}/all-vhosts/pattern/other"), 200).map(drop)
}
