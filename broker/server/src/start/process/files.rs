//! The PID file and the ports file.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use front_common::ports;
use mainstem_config::options::Options;
use serde::Serialize;

use crate::start::StartError;

/// Files to remove at shutdown.
#[derive(Default)]
pub(in crate::start) struct Files(Vec<PathBuf>);

impl Files {
    pub(in crate::start) fn remove(&self) {
        // Do not remove a device that was configured in place of a file.
        for path in self.0.iter().filter(|path| path.is_file()) {
            if let Err(error) = std::fs::remove_file(path) {
                tracing::debug!("cannot remove {}: {error}", path.display());
            }
        }
    }
}

/// The bound addresses of all listeners.
pub(in crate::start) struct Listening {
    pub(in crate::start) front: front_nats::ListenAddrs,
    pub(in crate::start) mqtt: ports::ListenAddrs,
    pub(in crate::start) stomp: ports::ListenAddrs,
    pub(in crate::start) amqp: ports::ListenAddrs,
    pub(in crate::start) kafka: ports::ListenAddrs,
    pub(in crate::start) kafka_external: ports::ListenAddrs,
    pub(in crate::start) http: [ports::ListenAddrs; front_http_common::Api::ALL.len()],
    pub(in crate::start) leafnodes: Option<SocketAddr>,
    pub(in crate::start) monitoring: Option<SocketAddr>,
    pub(in crate::start) cluster: Option<SocketAddr>,
}

/// nats-server's ports file.
#[derive(Debug, Serialize)]
struct Ports {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nats: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    monitoring: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cluster: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    websocket: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    mqtt: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    mqtt_websocket: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stomp: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stomp_websocket: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    amqp: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kafka: Vec<String>,
    #[serde(flatten)]
    others: BTreeMap<String, Vec<String>>,
}

impl Ports {
    fn new(options: &Options, listening: &Listening) -> Self {
        let nats = &options.nats;
        let scheme = |is_secure, secure, plain| if is_secure { secure } else { plain };
        let websocket_tls = nats.websocket.as_ref().is_some_and(|ws| ws.tls.is_some());
        let client = scheme(nats.tls.is_some() && !nats.allow_non_tls, "tls", "nats");
        let mqtt = &options.mqtt;
        let mqtt_websocket_tls = mqtt.websocket.as_ref().is_some_and(|ws| ws.tls.is_some());
        let stomp = &options.stomp;
        let stomp_websocket_tls = stomp.websocket.as_ref().is_some_and(|ws| ws.tls.is_some());
        Self {
            others: other_ports(options, listening),
            stomp: urls(
                scheme(stomp.tls.is_some(), "stomp+ssl", "stomp"),
                listening.stomp.client,
            ),
            stomp_websocket: urls(
                scheme(stomp_websocket_tls, "wss", "ws"),
                listening.stomp.websocket,
            ),
            amqp: urls(
                scheme(options.amqp.tls.is_some(), "amqps", "amqp"),
                listening.amqp.client,
            ),
            kafka: urls(
                scheme(options.kafka.tls.is_some(), "kafka+ssl", "kafka"),
                listening.kafka.client,
            ),
            mqtt: urls(scheme(mqtt.tls.is_some(), "mqtts", "mqtt"), listening.mqtt.client),
            mqtt_websocket: urls(scheme(mqtt_websocket_tls, "wss", "ws"), listening.mqtt.websocket),
            nats: urls(client, listening.front.client),
            monitoring: urls(scheme(options.admin.tls, "https", "http"), listening.monitoring),
            cluster: urls(
                scheme(options.cluster.tls.is_some(), "tls", "nats"),
                listening.cluster,
            ),
            websocket: urls(scheme(websocket_tls, "wss", "ws"), listening.front.websocket),
        }
    }
}

/// Returns the ports file's further entries: the HTTP listeners, the leaf port, Kafka's external listener and all plaintext ports.
fn other_ports(options: &Options, listening: &Listening) -> BTreeMap<String, Vec<String>> {
    let mut ports = BTreeMap::new();
    let mut plaintext = vec![
        ("nats", "nats", listening.front.plaintext),
        ("websocket", "ws", listening.front.websocket_plaintext),
        ("mqtt", "mqtt", listening.mqtt.plaintext),
        ("mqtt_websocket", "ws", listening.mqtt.websocket_plaintext),
        ("stomp", "stomp", listening.stomp.plaintext),
        ("stomp_websocket", "ws", listening.stomp.websocket_plaintext),
        ("amqp", "amqp", listening.amqp.plaintext),
        ("kafka", "kafka", listening.kafka.plaintext),
        ("kafka_external", "kafka", listening.kafka_external.plaintext),
    ];
    if let Some(external) = &options.kafka.external {
        let scheme = if external.tls.is_some() {
            "kafka+ssl"
        } else {
            "kafka"
        };
        ports.insert(
            "kafka_external".to_owned(),
            urls(scheme, listening.kafka_external.client),
        );
    }
    for (http, listening) in options.http.iter().zip(&listening.http) {
        let scheme = if http.tls.is_some() { "https" } else { "http" };
        ports.insert(http.api.section().to_owned(), urls(scheme, listening.client));
        plaintext.push((http.api.section(), "http", listening.plaintext));
    }
    ports.insert("leafnodes".to_owned(), urls("nats-leaf", listening.leafnodes));
    for (name, scheme, addr) in plaintext {
        ports.insert(format!("{name}_plaintext"), urls(scheme, addr));
    }
    ports.retain(|_, urls| !urls.is_empty());
    ports
}

/// Writes the configured files. As in nats-server, failing to write the ports file is not fatal.
///
/// # Errors
/// The PID file cannot be written.
pub(in crate::start) fn write(options: &Options, listening: &Listening) -> Result<Files, StartError> {
    let pid = std::process::id();
    let mut files = Files::default();
    if let Some(path) = &options.pid_file {
        // Write in place: the process may be allowed to write the file, but not to create another in its directory.
        std::fs::write(path, pid.to_string()).map_err(|source| StartError::File {
            what: format!("Could not write pidfile: open {}", path.display()),
            source,
        })?;
        files.0.push(path.clone());
    }
    if let Some(dir) = &options.ports_file_dir {
        let path = dir.join(format!("nats-server_{pid}.ports"));
        let json = serde_json::to_vec_pretty(&Ports::new(options, listening)).unwrap_or_default();
        match write_atomically(&path, &json) {
            Ok(()) => files.0.push(path),
            Err(error) => tracing::error!("Error writing ports file ({}): {error}", path.display()),
        }
    }
    Ok(files)
}

/// Like [`write()`], for a running broker, which only logs a failure.
pub(in crate::start) fn rewrite(options: &Options, listening: &Listening) -> Files {
    write(options, listening).unwrap_or_else(|error| {
        tracing::error!("{error}");
        Files::default()
    })
}

/// Returns the listener's URLs. For a wildcard listener, lists every interface address, IPv4 and IPv6.
fn urls(scheme: &str, addr: Option<SocketAddr>) -> Vec<String> {
    let Some(addr) = addr else { return Vec::new() };
    if !addr.ip().is_unspecified() {
        return vec![format!("{scheme}://{addr}")];
    }
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let own = interfaces.iter().map(if_addrs::Interface::ip);
    own.map(|ip| format!("{scheme}://{}", SocketAddr::new(ip, addr.port())))
        .collect()
}

/// Writes to a temporary file and renames it, so that readers never see a partial file.
fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    std::fs::write(&temporary, bytes)?;
    std::fs::rename(&temporary, path)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    use super::*;

    fn listening() -> Listening {
        Listening {
            front: front_nats::ListenAddrs {
                client: "127.0.0.1:4222".parse().ok(),
                ..ports::ListenAddrs::default()
            },
            mqtt: ports::ListenAddrs::default(),
            stomp: ports::ListenAddrs::default(),
            amqp: ports::ListenAddrs::default(),
            kafka: ports::ListenAddrs::default(),
            kafka_external: ports::ListenAddrs::default(),
            http: Default::default(),
            leafnodes: None,
            monitoring: "0.0.0.0:8222".parse().ok(),
            cluster: "[::]:6222".parse().ok(),
        }
    }

    #[test]
    fn the_ports_file_has_every_listener_with_all_its_addresses() {
        let ports = Ports::new(&Options::default(), &listening());
        assert_eq!(ports.nats, ["nats://127.0.0.1:4222"]);
        assert!(ports.websocket.is_empty());
        let own = if_addrs::get_if_addrs().unwrap();
        for (urls, port, scheme) in [(&ports.monitoring, 8222, "http"), (&ports.cluster, 6222, "nats")] {
            let expected: Vec<String> = own
                .iter()
                .map(|own| format!("{scheme}://{}", SocketAddr::new(own.ip(), port)))
                .collect();
            assert_eq!(*urls, expected);
        }
    }

    #[test]
    fn a_missing_directory_is_fatal_only_for_the_pid_file() {
        let dir = tempfile::tempdir().unwrap();
        let options = Options {
            ports_file_dir: Some(dir.path().join("gone")),
            ..Options::default()
        };
        assert!(write(&options, &listening()).unwrap().0.is_empty());
        let options = Options {
            pid_file: Some(dir.path().join("gone/pid")),
            ..Options::default()
        };
        assert!(write(&options, &listening()).is_err());
    }

    #[test]
    fn the_pid_file_is_overwritten_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pid");
        std::fs::write(&path, "a longer one of before").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        let before = std::fs::metadata(&path).unwrap().ino();
        let options = Options {
            pid_file: Some(path.clone()),
            ..Options::default()
        };
        let files = write(&options, &listening()).unwrap();
        assert_eq!(
            std::fs::read_to_string(&path).unwrap(),
            std::process::id().to_string()
        );
        assert_eq!(std::fs::metadata(&path).unwrap().ino(), before);
        files.remove();
        assert!(!path.exists());
    }
}
