//! Validates constraints between keys, and against the file system, before any port is bound.

pub mod accounts;
mod bridges;
pub mod issuers;
mod leafnodes;
mod tls;

use front_common::serving::FrontLifecycle as _;
use front_http_common::Api;
use mainstem_core::config::CoreLimits;
use mainstem_core::config::{AuthConfig, SYSTEM_ACCOUNT};
use mainstem_net::config::{TlsConfig, WebsocketConfig};

use super::report::Report;
use super::{is_auth_disabled, units};
use crate::nats_auth::is_account;
use crate::options::Options;
use crate::secret;

/// Reports all contradictory settings and missing files.
pub fn check(options: &Options, report: &mut Report) {
    check_port_conflicts(options, report);
    tls::check(options, report);
    check_auth(options, report);
    issuers::check(&options.auth, report);
    bridges::check(options, report);
    leafnodes::check(options, report);
    check_stream_accounts(options, report);
    check_nats_limits(options, report);
    check_directories(options, report);
    check_cluster(options, report);
    if let Err(error) = options.tiered_storage.load() {
        report.problem_at_key(&format!("tiered_storage.{}", error.key), error.reason);
    }
}

fn check_cluster(options: &Options, report: &mut Report) {
    let cluster = &options.cluster;
    if let Some(founder) = cluster
        .founder
        .as_ref()
        .filter(|founder| !cluster.peers.contains(founder))
    {
        let text = format!("{founder:?} is not in cluster.peers; allowed: an address from that list");
        report.problem_at_key("cluster.founder", text);
    }
    if let Err(reason) = cluster.load_secret() {
        let key = if cluster.secret_file.is_some() {
            "cluster.secret_file"
        } else {
            "cluster.secret"
        };
        report.problem_at_key(key, reason);
    }
}

struct Listener<'a> {
    key: String,
    /// Empty if none is configured.
    host: &'a str,
    port: u16,
}

/// Returns a section's plaintext and main listeners.
fn section_listeners<'a>(
    section: &str,
    host: &'a str,
    port: Option<u16>,
    tls: Option<&TlsConfig>,
) -> Vec<Listener<'a>> {
    let plaintext = tls.and_then(|tls| tls.plaintext_port);
    let ports = [("tls.plaintext_port", plaintext), ("port", port)].into_iter();
    ports
        .filter_map(|(key, port)| {
            Some(Listener {
                key: format!("{section}.{key}"),
                host,
                port: port?,
            })
        })
        .collect()
}

fn websocket_listeners<'a>(protocol: &str, websocket: Option<&'a WebsocketConfig>) -> Vec<Listener<'a>> {
    let Some(WebsocketConfig { listen, tls, .. }) = websocket else {
        return Vec::new();
    };
    section_listeners(
        &format!("{protocol}.websocket"),
        &listen.host,
        Some(listen.port),
        tls.as_ref(),
    )
}

fn listeners(options: &Options) -> Vec<Listener<'_>> {
    let nats = &options.nats;
    let mut listeners = Vec::new();
    if !nats.is_port_off {
        listeners = section_listeners(
            "nats",
            &nats.listen.host,
            Some(nats.listen.port),
            nats.tls.as_ref(),
        );
    }
    listeners.extend(websocket_listeners("nats", nats.websocket.as_ref()));
    let admin = &options.admin;
    let admin_ports = [
        ("admin.port", admin.port),
        ("admin.metrics_port", admin.metrics_port),
    ];
    listeners.extend(admin_ports.into_iter().filter_map(|(key, port)| {
        port.map(|port| Listener {
            key: key.to_owned(),
            host: admin.bind_host(),
            port,
        })
    }));
    listeners.extend(other_frontend_listeners(options));
    if let Some(listen) = &options.leaf.listen {
        listeners.extend(section_listeners(
            "leafnodes",
            &listen.host,
            Some(listen.port),
            None,
        ));
    }
    let cluster_listener = options.cluster.listen.as_deref().and_then(|listen| {
        let (host, port) = listen.rsplit_once(':')?;
        Some(Listener {
            key: "cluster.listen".to_owned(),
            host,
            port: port.parse().ok()?,
        })
    });
    listeners.extend(cluster_listener);
    listeners
}

/// Returns the explicitly configured listeners of the non-NATS frontends. Default ports are omitted, because they are bound only
/// if free.
fn other_frontend_listeners(options: &Options) -> Vec<Listener<'_>> {
    let fronts = [
        ("mqtt", front_mqtt::Front::ports(&options.mqtt)),
        ("stomp", front_stomp::Front::ports(&options.stomp)),
        ("amqp", front_amqp::Front::ports(&options.amqp)),
        ("kafka", front_kafka::Front::ports(&options.kafka)),
        ("kafka.external", front_kafka::External::ports(&options.kafka)),
    ];
    let http = options
        .http
        .iter()
        .map(|http| (http.api.section(), front_http_common::Front::ports(http)));
    let mut listeners = Vec::new();
    for (section, ports) in fronts.into_iter().chain(http) {
        let Some(ports) = ports else { continue };
        // Include the default port if the section's own plaintext port equals it, so that the clash is reported.
        let plaintext = ports.tls.and_then(|tls| tls.plaintext_port);
        let port = ports
            .port
            .or(plaintext.filter(|port| *port == ports.default_port));
        listeners.extend(section_listeners(
            section,
            ports.host.unwrap_or_default(),
            port,
            ports.tls,
        ));
        listeners.extend(websocket_listeners(section, ports.websocket));
    }
    listeners
}

pub fn http_port_key(api: Api) -> &'static str {
    [
        "http.port",
        "rest.port",
        "registry.port",
        "console.port",
        "management.port",
    ][api as usize]
}

/// Disables, with a warning, each HTTP API whose default port is taken by an explicitly configured listener. Those defaults are
/// common choices for monitoring and WebSocket.
pub fn disable_apis_with_taken_default_ports(options: &mut Options) {
    let taken: Vec<_> = listeners(options)
        .into_iter()
        .map(|listener| (listener.key, listener.port))
        .collect();
    for http in options
        .http
        .iter_mut()
        .filter(|http| http.enabled && http.port.is_none())
    {
        if let Some((other, port)) = taken.iter().find(|(_, port)| *port == http.api.default_port()) {
            http.enabled = false;
            let label = http.api.label();
            let key = http_port_key(http.api);
            options.warnings.push(format!(
                "{label} is disabled: {other} uses its default port {port}; set {key} to use another port"
            ));
        }
    }
}

fn check_port_conflicts(options: &Options, report: &mut Report) {
    let mut listeners = listeners(options);
    for listener in listeners.iter_mut().filter(|listener| listener.host.is_empty()) {
        listener.host = if is_auth_disabled(&options.auth) {
            "127.0.0.1"
        } else {
            "0.0.0.0"
        };
    }
    for (index, one) in listeners.iter().enumerate() {
        let clash = listeners[..index]
            .iter()
            .find(|other| one.port != 0 && one.port == other.port && hosts_overlap(one.host, other.host));
        let Some(other) = clash else { continue };
        // Report the key that the operator set, since the other may be a default.
        let (blamed, other) = if report.is_given(&one.key) {
            (one, other)
        } else {
            (other, one)
        };
        let origin = report.exact_origin(&other.key);
        report.problem_at_key(
            &blamed.key,
            format!(
                "{} is already used by {} ({origin}); allowed: a different port, or 0",
                one.port, other.key
            ),
        );
    }
}

/// Whether the two hosts can refer to the same address.
fn hosts_overlap(one: &str, other: &str) -> bool {
    let is_any = |host: &str| ["0.0.0.0", "::", "[::]"].contains(&host);
    let is_loopback = |host: &str| ["localhost", "127.0.0.1", "::1", "[::1]"].contains(&host);
    one == other
        || is_any(one)
        || is_any(other)
        || ((one == "localhost" || other == "localhost") && is_loopback(one) && is_loopback(other))
}

fn check_auth(options: &Options, report: &mut Report) {
    let auth = &options.auth;
    let system = auth.system_account.as_deref().unwrap_or(SYSTEM_ACCOUNT);
    if system != SYSTEM_ACCOUNT
        && auth.operator.is_none()
        && !auth.accounts.iter().any(|account| account.name == system)
    {
        report.problem_at_key(
            "auth.system_account",
            format!("unknown account {system:?}; allowed: a name from auth.accounts"),
        );
    }
    for (index, user) in auth.users.iter().enumerate() {
        let hosts = user.virtual_hosts.iter().enumerate();
        let hosts =
            hosts.map(|(index, host)| (format!("virtual_hosts[{index}].account"), host.account.as_str()));
        let mut seen = Vec::new();
        for (key, name) in std::iter::once(("account".to_owned(), user.account.as_str())).chain(hosts) {
            let key = format!("auth.users[{index}].{key}");
            if !is_account(auth, name) {
                report.problem_at_key(
                    &key,
                    format!("unknown account {name:?}; allowed: a name from auth.accounts"),
                );
            } else if seen.contains(&name) {
                report.problem_at_key(&key, format!("the user already has account {name:?}"));
            }
            seen.push(name);
        }
    }
    if let Some(Err(reason)) = auth.token.as_deref().map(secret::check_hash) {
        report.problem_at_key("auth.token", reason);
    }
    if auth.token.is_some() && (!auth.users.is_empty() || auth.users_file.is_some()) {
        report.problem_at_key(
            "auth.token",
            "cannot be combined with auth.users or auth.users_file",
        );
    }
    check_no_auth_user(auth, auth.no_auth_user.as_deref(), "auth.no_auth_user", report);
    let websocket = options.nats.websocket.as_ref();
    let websocket_user = websocket.and_then(|websocket| websocket.no_auth_user.as_deref());
    check_no_auth_user(auth, websocket_user, "nats.websocket.no_auth_user", report);
}

fn check_stream_accounts(options: &Options, report: &mut Report) {
    let system = options.auth.system_account.as_deref().unwrap_or(SYSTEM_ACCOUNT);
    for (index, account) in options.streams.accounts.iter().enumerate() {
        let name = account.name.as_str();
        let key = format!("streams.accounts[{index}].name");
        if options.auth.operator.is_some() {
            report.problem_at_key(
                &key,
                "cannot be combined with auth.operator: account JWTs hold the limits",
            );
        } else if name == system {
            report.problem_at_key(
                &key,
                format!("{name:?} is the system account, which cannot have streams"),
            );
        } else if !is_account(&options.auth, name) {
            report.problem_at_key(
                &key,
                format!("unknown account {name:?}; allowed: a name from auth.accounts, or $G"),
            );
        }
    }
}

fn check_no_auth_user(auth: &AuthConfig, name: Option<&str>, key: &str, report: &mut Report) {
    let mut names = auth.users.iter().chain(auth.file_users.iter().map(AsRef::as_ref));
    if let Some(name) = name.filter(|name| !names.any(|user| user.name == *name)) {
        report.problem_at_key(
            key,
            format!("unknown user {name:?}; allowed: a name or nkey from auth.users"),
        );
    }
}

fn check_nats_limits(options: &Options, report: &mut Report) {
    let payload = options.nats.max_payload_bytes;
    let pending = options
        .limits
        .max_pending_bytes
        .unwrap_or(CoreLimits::default().max_pending_bytes);
    if payload > pending {
        let [payload, pending] = [payload, pending].map(|bytes| units::print_size(bytes as u64));
        let text = format!("{payload} must not exceed limits.max_pending ({pending})");
        report.problem_at_key("nats.max_payload", text);
    }
    let grace = options.nats.lame_duck_grace_ms;
    let duration = options.nats.lame_duck_duration_ms;
    if grace > duration {
        let [grace, duration] = [grace, duration].map(units::print_duration);
        // Report the key that the operator set, since the other may be a default.
        if report.is_given("nats.lame_duck_grace") {
            let text = format!("{grace} must not exceed nats.lame_duck_duration ({duration})");
            report.problem_at_key("nats.lame_duck_grace", text);
        } else {
            let text = format!("{duration} must be at least nats.lame_duck_grace ({grace})");
            report.problem_at_key("nats.lame_duck_duration", text);
        }
    }
}

fn check_directories(options: &Options, report: &mut Report) {
    let directories = [
        ("data_dir", Some(&options.data_dir)),
        ("ports_file_dir", options.ports_file_dir.as_ref()),
    ];
    for (key, dir) in directories {
        if let Some(dir) = dir.filter(|dir| dir.exists() && !dir.is_dir()) {
            report.problem_at_key(key, format!("{} is a file; allowed: a directory", dir.display()));
        }
    }
}
