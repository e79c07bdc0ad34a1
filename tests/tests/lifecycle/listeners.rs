//! The addresses of listeners without a configured host.

use std::net::{TcpListener, TcpStream};

use anyhow::Result;
use mainstem_tests::binaries;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::wire::Wire;

const PORTS: &str = "
admin: {port: 0}
nats: {port: 0, websocket: {port: 0}}
mqtt: {port: 0, websocket: {port: 0}}
stomp: {port: 0, websocket: {port: 0}}
amqp: {port: 0}
kafka: {port: 0, external: {port: 0}}
";
const LEAF_PORT: &str = "leafnodes: {port: 0}\n";
const USER: &str = "auth: {users: [{name: u, password: p}]}";

/// The client listeners, by their names in the ports file.
const CLIENT_LISTENERS: [&str; 14] = [
    "nats",
    "websocket",
    "mqtt",
    "mqtt_websocket",
    "stomp",
    "stomp_websocket",
    "amqp",
    "kafka",
    "kafka_external",
    "http",
    "rest",
    "registry",
    "console",
    "management",
];

fn start(yaml: &str) -> Result<Server> {
    Launch::serve_on_default_hosts(&binaries::broker()?, &format!("{PORTS}{yaml}"))?.start()
}

/// Whether the listener accepts connections at another address than `127.0.0.1`, where it must accept them.
fn is_on_all_interfaces(server: &Server, listener: &str) -> Result<bool> {
    let port = server.address(listener)?.port();
    TcpStream::connect(("127.0.0.1", port))?;
    Ok(TcpStream::connect(("127.0.0.2", port)).is_ok())
}

#[tokio::test]
async fn listeners_are_on_loopback_while_there_are_no_users() -> Result<()> {
    let server = start(LEAF_PORT)?;
    let check = |expected: bool| -> Result<()> {
        for listener in CLIENT_LISTENERS.into_iter().chain(["leafnodes"]) {
            assert_eq!(is_on_all_interfaces(&server, listener)?, expected, "{listener}");
        }
        assert!(!is_on_all_interfaces(&server, "monitoring")?);
        Ok(())
    };
    check(false)?;
    let nats = server.nats_address()?;
    if TcpListener::bind("[::1]:0").is_ok() {
        TcpStream::connect(("::1", nats.port()))?;
    }

    for (earlier_reloads, auth) in [USER, ""].into_iter().enumerate() {
        std::fs::write(
            server.dir().join("mainstem.yaml"),
            format!("{PORTS}{LEAF_PORT}{auth}"),
        )?;
        server.signal(Signal::HUP)?;
        server.await_log_where(|log| log.matches("Reloaded server").count() > earlier_reloads)?;
        check(auth == USER)?;
        Wire::login(nats, r#""user":"u","pass":"p""#).await?;
    }
    server.await_log("clients can now connect without credentials")?;
    Ok(())
}

#[test]
fn only_ports_that_require_a_login_are_on_all_interfaces() -> Result<()> {
    let leaf_user = "leafnodes: {port: 0, users: [{name: edge, password: p}]}".to_owned();
    let no_auth_user = format!("{LEAF_PORT}auth: {{no_auth_user: u, users: [{{name: u, password: p}}]}}");
    for yaml in [leaf_user, no_auth_user] {
        let server = start(&yaml)?;
        assert!(is_on_all_interfaces(&server, "leafnodes")?, "{yaml}");
        for listener in CLIENT_LISTENERS {
            assert!(
                !is_on_all_interfaces(&server, listener)?,
                "{listener} with {yaml}"
            );
        }
    }
    Ok(())
}
