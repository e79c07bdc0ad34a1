//! Kafka's internal and external listeners, and the plaintext ports of all protocols.

use anyhow::{Result, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::cluster::free_ports;
use mainstem_tests::kafka::{kcat, launch, start};
use mainstem_tests::server::{Server, Signal};
use serde_json::{Value, json};

use crate::certificates::CertificateAuthority;
use crate::kafka::common::reload;

const HOST: &str = "127.0.0.1";
/// Listener names, as in the ports file.
const LISTENERS: [&str; 12] = [
    "nats",
    "mqtt",
    "amqp",
    "stomp",
    "kafka",
    "kafka_external",
    "websocket",
    "mqtt_websocket",
    "stomp_websocket",
    "http",
    "rest",
    "registry",
];

fn tls_settings(authority: &CertificateAuthority, verify: bool) -> Value {
    json!({
        "cert_file": authority.path("server.pem"),
        "key_file": authority.path("server.key"),
        "ca_file": authority.path("ca.pem"),
        "timeout": "60s",
        "verify_and_map": verify,
        "plaintext_port": 0,
    })
}

/// Returns a configuration that applies `tls` to every listener.
fn config(tls: &Value) -> Value {
    let mut config = json!({"auth": {"users": [{"name": "app", "password": "app"}]}});
    for section in [
        "nats", "mqtt", "amqp", "stomp", "kafka", "http", "rest", "registry",
    ] {
        config[section] = json!({"host": HOST, "tls": tls});
    }
    for section in ["nats", "mqtt", "stomp"] {
        config[section]["websocket"] = json!({"host": HOST, "port": 0, "tls": tls});
    }
    config["kafka"]["external"] = json!({"host": HOST, "port": 0, "tls": tls});
    config
}

fn run_python_check(task: &str, authority: &CertificateAuthority, cases: &[Value]) -> Result<()> {
    let ca = authority.path("ca.pem").display().to_string();
    Client::Python.run_checks("listeners", &[task, &ca, &json!(cases).to_string()], &[task])
}

fn port(server: &Server, listener: &str) -> u16 {
    server.address(listener).unwrap().port()
}

#[test]
fn every_protocol_serves_tls_and_plaintext_side_by_side() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start(&config(&tls_settings(&authority, false)).to_string())?;
    let mut attempts = Vec::new();
    for name in LISTENERS {
        attempts.push(json!([name, port(&server, name), true, "app", true]));
        attempts.push(json!([
            name,
            port(&server, &format!("{name}_plaintext")),
            false,
            "app",
            true
        ]));
    }
    for name in ["amqp", "websocket", "rest"] {
        attempts.push(json!([name, port(&server, name), false, "app", false]));
    }
    run_python_check("logins", &authority, &attempts)
}

#[test]
fn certificates_stay_required_beside_a_plaintext_port_with_passwords() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let server = start(&config(&tls_settings(&authority, false)).to_string())?;
    reload(&server, &config(&tls_settings(&authority, true)).to_string())?;
    let mut attempts = Vec::new();
    for name in LISTENERS {
        let plaintext = port(&server, &format!("{name}_plaintext"));
        attempts.push(json!([name, plaintext, false, "wrong", false]));
        attempts.push(json!([name, plaintext, false, "app", true]));
    }
    for name in ["amqp", "kafka_external", "websocket", "rest"] {
        attempts.push(json!([name, port(&server, name), true, "app", false]));
    }
    run_python_check("logins", &authority, &attempts)?;

    // This configuration is valid at startup, but not on reload, because closing the plaintext ports needs a restart.
    let mut certificates_only = tls_settings(&authority, true);
    certificates_only["plaintext_port"] = json!("off");
    let mut open = config(&certificates_only);
    open["auth"] = Value::Null;
    std::fs::write(server.dir().join("mainstem.yaml"), open.to_string())?;
    server.signal(Signal::HUP)?;
    server.await_log("Failed to reload server configuration: nats.tls.plaintext_port stays open")?;
    Ok(())
}

#[test]
fn contradictory_listeners_are_refused() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let taken = free_ports(1)?[0];
    let mut clashing = tls_settings(&authority, false);
    clashing["plaintext_port"] = json!(taken);
    let config = json!({
        "nats": {"allow_non_tls": true, "tls": clashing},
        "mqtt": {"tls": tls_settings(&authority, true)},
        "kafka": {"external": {"port": taken, "tls": {}}},
    });
    let error = format!("{:#}", start(&config.to_string()).unwrap_err());
    for expected in [
        "cannot be combined with nats.allow_non_tls",
        "mqtt.tls.plaintext_port: would let anonymous clients bypass",
        "is already used by nats.tls.plaintext_port",
        "kafka.external.tls.cert_file: missing",
    ] {
        ensure!(error.contains(expected), "no {expected:?} in {error}");
    }
    Ok(())
}

#[test]
fn the_external_address_is_reloaded_and_may_name_another_port() -> Result<()> {
    let server = launch("kafka: {external: {port: 0}}")?
        .env("MAINSTEM_CLUSTER_ZONE", "")
        .start()?;
    let advertised = format!("localhost:{}", port(&server, "kafka"));
    reload(
        &server,
        &json!({"kafka": {"external": {"port": 0, "advertise": advertised}}}).to_string(),
    )?;
    for (listener, expected) in [("kafka", false), ("kafka_external", true)] {
        let address = server.address(listener)?;
        let listed = kcat(&server, &["-b", &address.to_string(), "-L", "-m", "60"], "")?;
        ensure!(
            address.ip().is_loopback() && listed.contains(&advertised) == expected,
            "{listed}"
        );
    }
    Ok(())
}

#[test]
fn clients_get_all_brokers_of_their_listener_with_racks() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let zones = ["a", "b", "c"];
    let peers: Vec<_> = free_ports(3)?
        .iter()
        .map(|port| format!("{HOST}:{port}"))
        .collect();
    let mut nodes = Vec::new();
    for (peer, zone) in peers.iter().zip(zones) {
        let mut config = config(&Value::Null);
        config["kafka"]["external"]["tls"] = tls_settings(&authority, false);
        config["cluster"] = json!({"listen": peer, "peers": peers});
        let node = launch(&config.to_string())?.env("MAINSTEM_CLUSTER_ZONE", zone);
        nodes.push(
            node.env("MAINSTEM_KAFKA_EXTERNAL_ADVERTISE", "localhost")
                .start()?,
        );
    }
    let listeners = [
        ("kafka", HOST, false),
        ("kafka_external", "localhost", true),
        ("kafka_external_plaintext", "localhost", false),
    ];
    let cases = listeners.map(|(name, host, tls)| {
        let brokers = nodes
            .iter()
            .zip(zones)
            .map(|(node, zone)| json!([host, port(node, name), zone]));
        let brokers: Vec<_> = brokers.collect();
        json!([name, port(&nodes[0], name), tls, brokers])
    });
    run_python_check("kafka", &authority, &cases)
}
