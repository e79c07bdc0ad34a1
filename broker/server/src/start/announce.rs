//! Startup log messages. Client test suites wait for some of these lines, so they match nats-server's exactly.

use front_http_common::Api;
use front_nats::monitor::snapshot::MonitoringAddress;
use front_nats::{Front, ListenAddrs, NATS_VERSION};
use mainstem_config::options::{Options, Personality};
use mainstem_core::profile::BUILD_WARNING;

pub(super) fn starting(options: &Options, commit: &str) {
    match options.personality {
        Personality::NatsServer => tracing::info!("Starting nats-server"),
        Personality::Mainstem => tracing::info!(
            "Starting mainstem {} (commit {commit})",
            env!("CARGO_PKG_VERSION")
        ),
    }
    if let Some(warning) = BUILD_WARNING {
        tracing::warn!("{warning}");
    }
}

pub(super) fn identity(front: &Front, options: &Options) {
    let is_nats_server = matches!(options.personality, Personality::NatsServer);
    if is_nats_server {
        tracing::info!("  Version:  {NATS_VERSION}");
        tracing::info!("  Git:      [not set]");
    }
    tracing::info!("  Name:     {}", front.server_name());
    tracing::info!("  ID:       {}", front.server_id);
    if let Some(file) = &options.config_file {
        if is_nats_server {
            let digest = options.config_digest.as_deref().unwrap_or_default();
            tracing::info!("Using configuration file: {} ({digest})", file.display());
        } else {
            tracing::info!("Using configuration file: {}", file.display());
        }
    }
    for warning in &options.warnings {
        tracing::warn!("{warning}");
    }
}

pub(super) fn admin(options: &Options, admin: &mainstem_monitoring::MonitoringServer) {
    let scheme = if options.admin.tls { "https" } else { "http" };
    if let Some(addr) = admin.addr {
        tracing::info!("Starting {scheme} monitor on {addr}");
    }
    if let Some(addr) = admin.metrics_addr {
        tracing::info!("Serving metrics on http://{addr}/metrics");
    }
}

pub(super) fn listening(options: &Options, listening: &ListenAddrs) {
    if let (Some(addr), Some(websocket)) = (listening.websocket, &options.nats.websocket) {
        let scheme = if websocket.tls.is_some() { "wss" } else { "ws" };
        let port = addr.port();
        tracing::info!(
            "Listening for websocket clients on {scheme}://{}",
            host_port(&websocket.listen.reported_host(Some(addr)), port)
        );
        if websocket.tls.is_none() {
            tracing::warn!("Websocket not configured with TLS. DO NOT USE IN PRODUCTION!");
        }
    }
    if let Some(addr) = listening.client {
        let address = host_port(&options.nats.listen.reported_host(Some(addr)), addr.port());
        tracing::info!("Listening for client connections on {address}");
        if options.nats.listen.host.is_empty() && addr.ip().is_loopback() {
            tracing::info!(
                "Clients need no login, so listeners without a host are on loopback only: to admit other machines, \
                 require a login or set a host, such as --nats-host 0.0.0.0"
            );
        }
        if options.nats.tls.is_some() {
            tracing::info!("TLS required for client connections");
        }
    }
    plaintext_ports("NATS", listening);
}

pub(super) fn frontend_listening(protocol: &str, listening: &ListenAddrs) {
    if let Some(addr) = listening.client {
        tracing::info!("Listening for {protocol} clients on {addr}");
    }
    if let Some(addr) = listening.websocket {
        tracing::info!("Listening for {protocol} clients over WebSocket on {addr}");
    }
    plaintext_ports(protocol, listening);
}

fn plaintext_ports(protocol: &str, listening: &ListenAddrs) {
    if let Some(addr) = listening.plaintext {
        tracing::info!("Listening for {protocol} clients without TLS on {addr}");
    }
    if let Some(addr) = listening.websocket_plaintext {
        tracing::info!("Listening for {protocol} clients over WebSocket without TLS on {addr}");
    }
}

pub(super) fn console(broker: &super::Broker) {
    let config = &broker.options.http[Api::Console as usize];
    if let Some(addr) = broker.frontends.http[Api::Console as usize].listening().client {
        let scheme = if config.tls.is_some() { "https" } else { "http" };
        let host = if addr.ip().is_unspecified() {
            "localhost".to_owned()
        } else {
            addr.ip().to_string()
        };
        tracing::info!(
            "Console: {scheme}://{}{}/",
            host_port(&host, addr.port()),
            config.base_path
        );
    }
}

pub(super) fn ready() {
    tracing::info!("Server is ready");
    super::process::systemd::ready();
}

fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

pub(super) fn monitoring_address(options: &Options) -> MonitoringAddress {
    MonitoringAddress {
        host: options.admin.bind_host().to_owned(),
        port: options.admin.port.unwrap_or_default(),
        tls: options.admin.tls,
        base_path: options.admin.base_path.clone(),
    }
}

/// Warns if NATS accepts anonymous clients from other machines while other protocols listen only on loopback, since NATS exposes
/// their data too.
pub(super) fn warn_if_exposed(broker: &super::Broker) {
    let all = broker.listening();
    let mut nats = all.front.client.into_iter().chain(all.front.websocket);
    let mut others = [all.mqtt, all.stomp, all.amqp, all.kafka]
        .into_iter()
        .chain(all.http)
        .filter_map(|other| other.client);
    if let Some(addr) = nats.find(|addr| !addr.ip().is_loopback())
        && broker.serving.front.access.users().admits_anonymous()
        && others.any(|addr| addr.ip().is_loopback())
    {
        tracing::warn!(
            "NATS accepts anonymous clients on {addr}, so other machines can read and write the data of all protocols, \
             including those on loopback; configure users, or unset its host"
        );
    }
}
