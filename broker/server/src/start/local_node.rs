//! Describes this node's listeners and readiness to the administration service.

use std::net::SocketAddr;
use std::sync::Arc;

use front_http_common::Api;
use mainstem_config::options::{ClusterTls, Options};
use mainstem_management::local_node::{Listener, LocalNode};
use mainstem_net::config::TlsConfig;
use mainstem_net::tls::certificate_expiry_s;

use super::Broker;
use super::process::files::Listening;

impl Broker {
    /// Call it only after certificates were loaded, so that a renewed file does not hide the expiry of the one in use.
    pub(super) fn describe_local_node(&self) {
        let readiness = Arc::clone(&self.readiness);
        self.frontends.management.set_local_node(LocalNode {
            listeners: listeners(&self.options, &self.listening()),
            blocked_ports: self.frontends.blocked_ports(),
            configured_peers: self.options.cluster.peers.len(),
            readiness: Box::new(move || readiness.check()),
        });
    }
}

fn listeners(options: &Options, listening: &Listening) -> Vec<Listener> {
    let mut sections = vec![
        ("nats", &listening.front),
        ("mqtt", &listening.mqtt),
        ("stomp", &listening.stomp),
        ("amqp", &listening.amqp),
        ("kafka", &listening.kafka),
        ("kafka.external", &listening.kafka_external),
    ];
    sections.extend(Api::ALL.map(Api::section).into_iter().zip(&listening.http));
    let tls_of = |section: &str| {
        options
            .client_tls()
            .find_map(|(name, tls)| (name == section).then_some(tls))
    };
    let monitoring_tls = if options.admin.tls { tls_of("nats") } else { None };
    let cluster_tls = options.cluster.tls.as_ref().map(ClusterTls::settings);
    let mut all = vec![
        listener("http/prometheus", listening.monitoring, monitoring_tls),
        listener("clustering", listening.cluster, cluster_tls.as_ref()),
        listener("leafnodes", listening.leafnodes, options.leaf.tls.as_ref()),
    ];
    for (section, addrs) in sections {
        let protocol = match section {
            "management" => "http",
            "http" => "http/gateway",
            section => section,
        };
        let websocket = format!("http/web-{section}");
        all.extend([
            listener(protocol, addrs.client, tls_of(section)),
            listener(protocol, addrs.plaintext, None),
            listener(
                &websocket,
                addrs.websocket,
                tls_of(&format!("{section}.websocket")),
            ),
            listener(&websocket, addrs.websocket_plaintext, None),
        ]);
    }
    all.into_iter().flatten().collect()
}

/// Describes a listener, if it is bound. `protocol` is its name without TLS.
fn listener(protocol: &str, addr: Option<SocketAddr>, tls: Option<&TlsConfig>) -> Option<Listener> {
    Some(Listener {
        port: addr?.port(),
        protocol: match (tls, protocol.strip_prefix("http")) {
            (None, _) => protocol.to_owned(),
            (Some(_), Some(rest)) => format!("https{rest}"),
            (Some(_), None) => format!("{protocol}/ssl"),
        },
        certificate_expiry_s: tls.and_then(|tls| certificate_expiry_s(&tls.cert_file)),
    })
}
