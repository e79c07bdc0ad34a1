//! `/leafz` and the `leaf` section of `/varz`: leaf links and remotes.

use std::time::SystemTime;

use mainstem_text::time::timestamp;
use serde::Serialize;

use super::format::{GoNumber, format_rtt, is_default};
use super::snapshot::LeafSnapshot;
use super::varz::DEFAULT_TLS_TIMEOUT_MS;
use crate::leaf::{LinkSnapshot, RemoteConfig, RemoteSnapshot, RemoteUrl};

/// The `/leafz` response. The `remotes` field is an extension to nats-server's format.
#[derive(Clone, Debug, Serialize)]
pub struct Leafz {
    server_id: String,
    now: String,
    leafnodes: usize,
    leafs: Vec<LeafInfo>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    remotes: Vec<RemoteInfo>,
}

/// A link in the `/leafz` response. The fields after `compression` are extensions to nats-server's format.
#[derive(Clone, Debug, Serialize)]
struct LeafInfo {
    id: u64,
    name: String,
    is_spoke: bool,
    account: String,
    ip: String,
    port: u16,
    rtt: String,
    in_msgs: u64,
    out_msgs: u64,
    in_bytes: u64,
    out_bytes: u64,
    subscriptions: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscriptions_list: Vec<String>,
    compression: &'static str,
    start: String,
    pending_bytes: usize,
    tls: bool,
    websocket: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    remote: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    cluster: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    domain: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain_conflict: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
struct RemoteInfo {
    name: String,
    account: String,
    url: String,
    urls: Vec<String>,
    state: &'static str,
    since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_error: Option<String>,
    connects: u64,
    failures: u64,
}

/// Describes the links and remotes of one account, or of all.
#[must_use]
pub fn leafz(server_id: &str, now: SystemTime, leaf: LeafSnapshot, account: Option<&str>) -> Leafz {
    let is_wanted = |name: &str| account.is_none_or(|account| account == name);
    let links = leaf.links.into_iter().filter(|link| is_wanted(&link.account));
    let leafs: Vec<LeafInfo> = links.map(LeafInfo::from).collect();
    let remotes = leaf
        .remotes
        .into_iter()
        .filter(|remote| is_wanted(&remote.account));
    Leafz {
        server_id: server_id.to_owned(),
        now: timestamp(now),
        leafnodes: leafs.len(),
        leafs,
        remotes: remotes.map(RemoteInfo::from).collect(),
    }
}

impl From<LinkSnapshot> for LeafInfo {
    fn from(link: LinkSnapshot) -> Self {
        Self {
            id: link.id,
            name: link.name,
            is_spoke: link.is_spoke,
            account: link.account,
            ip: link.peer.ip().to_string(),
            port: link.peer.port(),
            rtt: format_rtt(link.rtt),
            in_msgs: link.traffic.in_msgs,
            out_msgs: link.traffic.out_msgs,
            in_bytes: link.traffic.in_bytes,
            out_bytes: link.traffic.out_bytes,
            subscriptions: link.subscriptions,
            subscriptions_list: link.subjects,
            compression: "off",
            start: timestamp(link.start),
            pending_bytes: link.pending_bytes,
            tls: link.is_tls,
            websocket: link.is_websocket,
            remote: link.remote,
            user: link.user,
            cluster: link.cluster,
            domain: link.domain,
            domain_conflict: link.domain_conflict,
        }
    }
}

impl From<RemoteSnapshot> for RemoteInfo {
    fn from(remote: RemoteSnapshot) -> Self {
        Self {
            name: remote.name,
            account: remote.account,
            url: remote.url,
            urls: remote.urls,
            state: match remote.link {
                Some(_) => "connected",
                None if remote.is_disabled => "disabled",
                None => "connecting",
            },
            since: timestamp(remote.since),
            last_error: remote.last_error.map(|(_, error)| error),
            connects: remote.connects,
            failures: remote.failures,
        }
    }
}

/// The `leaf` section of `/varz`. Empty without a leaf port and remotes.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct LeafVarz {
    #[serde(flatten)]
    listener: Option<ListenerVarz>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    remotes: Vec<RemoteVarz>,
}

#[derive(Clone, Debug, Serialize)]
struct ListenerVarz {
    host: String,
    port: u16,
    auth_timeout: GoNumber,
    tls_timeout: GoNumber,
    #[serde(skip_serializing_if = "is_default")]
    tls_required: bool,
    #[serde(skip_serializing_if = "is_default")]
    tls_verify: bool,
}

#[derive(Clone, Debug, Serialize)]
struct RemoteVarz {
    local_account: String,
    urls: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    deny: DenyRules,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
struct DenyRules {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    exports: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    imports: Vec<String>,
}

impl From<&LeafSnapshot> for LeafVarz {
    fn from(leaf: &LeafSnapshot) -> Self {
        let config = &leaf.config;
        let tls = config.tls.as_ref();
        let remote = |remote: &RemoteConfig| RemoteVarz {
            local_account: remote.account.clone(),
            urls: remote.urls.iter().map(RemoteUrl::authority).collect(),
            deny: DenyRules {
                exports: remote.deny_exports.clone(),
                imports: remote.deny_imports.clone(),
            },
        };
        Self {
            listener: config.listen.as_ref().map(|listen| ListenerVarz {
                host: listen.reported_host(leaf.addr),
                port: leaf.addr.map_or(listen.port, |addr| addr.port()),
                auth_timeout: GoNumber::seconds(config.auth_timeout_ms),
                tls_timeout: GoNumber::seconds(tls.map_or(DEFAULT_TLS_TIMEOUT_MS, |tls| tls.timeout_ms)),
                tls_required: tls.is_some(),
                tls_verify: tls.is_some_and(|tls| tls.verify || tls.verify_and_map),
            }),
            remotes: config.remotes.iter().map(remote).collect(),
        }
    }
}
