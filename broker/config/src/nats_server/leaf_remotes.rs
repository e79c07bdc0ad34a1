//! `leafnodes.remotes`: the hubs that this node connects to.

use std::path::PathBuf;

use front_nats::leaf::{RemoteConfig, RemoteTls, RemoteUrl, Secret, UrlError};
use mainstem_net::config::HandshakeFirst;
use nats_conf::{Node, Value};

use super::leafnodes::{ISOLATION, account_or_global, check_compression, positive_ms};
use super::permissions::read_subject_list;
use super::reading::{
    Located, ReadResult, Report, array_or, boolean, error_at, map, map_or, refuse_if_on, refuse_unless_empty,
    text, warn_if_on,
};
use super::tls;
use crate::leafnodes::{is_name_taken, is_user_seed};

pub(super) fn read(node: &Node, report: &mut Report) -> ReadResult<Located<RemoteConfig>> {
    let nodes = array_or(node, "Expected remotes field to be an array, got %T")?;
    let mut remotes: Vec<RemoteConfig> = Vec::new();
    for node in nodes {
        let keys = map_or(node, "Expected remote leafnode entry to be a map/struct, got %T")?;
        let mut remote = RemoteConfig::default();
        report.each_key(keys, |report, key, written, node| {
            read_key(&mut remote, (key, written), node, report)
        });
        if remote.credentials_file.is_some() && remote.nkey_seed.is_some() {
            return Err(error_at(
                node,
                "Remote leafnode can not have both creds and nkey defined",
            ));
        }
        if !remote.urls.is_empty() && remotes.iter().any(|other| is_duplicate(other, &remote)) {
            return Err(error_at(
                node,
                format_args!("duplicate remote {}", remote.display_name()),
            ));
        }
        // Make the name unique: nats-server's format has no remote names, and an account may link to a hub as several users.
        if is_name_taken(&remotes, &remote) {
            remote.name = format!("{}#{}", remote.display_name(), remotes.len() + 1);
        }
        remotes.push(remote);
    }
    let positions = nodes.iter().map(|node| node.at.clone());
    Ok(remotes.into_iter().zip(positions).collect())
}

fn is_duplicate(one: &RemoteConfig, other: &RemoteConfig) -> bool {
    one.urls == other.urls
        && one.account == other.account
        && one.credentials_file == other.credentials_file
        && one.nkey_seed == other.nkey_seed
}

fn read_key(
    remote: &mut RemoteConfig,
    (key, written): (&str, &str),
    node: &Node,
    report: &mut Report,
) -> ReadResult<()> {
    match key {
        "url" | "urls" => match &node.value {
            Value::Array(nodes) => remote.urls = nodes.iter().map(read_url).collect::<ReadResult<_>>()?,
            _ => remote.urls.push(read_url(node)?),
        },
        "account" | "local" => remote.account = account_or_global(text(node)?),
        "creds" | "credentials" => remote.credentials_file = expand_path(text(node)?),
        "nkey" | "seed" if is_user_seed(text(node)?) => {
            remote.nkey_seed = Some(Secret(text(node)?.to_owned()))
        }
        "nkey" | "seed" => return Err(error_at(node, "Remote leafnode nkey is not a valid seed")),
        "tls" => read_tls(remote, node, report)?,
        "deny_imports" | "deny_import" => remote.deny_imports = read_subject_list(node, false)?,
        "deny_exports" | "deny_export" => remote.deny_exports = read_subject_list(node, false)?,
        "no_randomize" | "dont_randomize" => remote.no_randomize = boolean(node)?,
        "ignore_discovered_servers" => remote.ignore_discovered_servers = boolean(node)?,
        "hub" => remote.is_hub = boolean(node)?,
        "disabled" => remote.is_disabled = boolean(node)?,
        // Both keys set the same timeout, which covers all steps of a connection attempt.
        "first_info_timeout" | "dial_timeout" => {
            let ms = positive_ms(key, node, report)?.unwrap_or(0);
            remote.connect_timeout_ms = remote.connect_timeout_ms.max(ms);
        }
        "compression" => check_compression(written, node, report)?,
        "ws_compress" | "ws_compression" | "websocket_compress" | "websocket_compression" => {
            warn_if_on("WebSocket compression of leaf links", node, report)?;
        }
        "ws_no_masking" | "websocket_no_masking" => warn_if_on("WebSocket without masking", node, report)?,
        "isolate_leafnode_interest" | "isolate" | "request_isolation" => {
            refuse_if_on(ISOLATION, node, report)?
        }
        "jetstream_cluster_migrate" | "js_cluster_migrate" => {
            if matches!(node.value, Value::Map(_)) || boolean(node)? {
                report.warn_unsupported(node, "moving stream leaders when a leaf link is down");
            }
        }
        "proxy" => {
            let expected = "Expected proxy to be a map, got %T";
            refuse_unless_empty("an HTTP proxy for leaf links", expected, node, report)?;
        }
        _ => report.unknown_field(written, node),
    }
    Ok(())
}

/// Parses a remote's URL. Unlike in nats-server, the error does not quote the URL, which may hold a password.
fn read_url(node: &Node) -> ReadResult<RemoteUrl> {
    let url = text(node)?;
    let parsed = match (url.parse(), url.split_once("://")) {
        // nats-server treats every unknown scheme as plain TCP.
        (Err(UrlError::Scheme), Some((_, rest))) => rest.parse(),
        (parsed, _) => parsed,
    };
    parsed.map_err(|error: UrlError| error_at(node, format_args!("error parsing leafnode url: {error}")))
}

fn read_tls(remote: &mut RemoteConfig, node: &Node, report: &mut Report) -> ReadResult<()> {
    let tls = tls::read_block(node, report)?.config;
    for (key, node) in map(node)?.iter() {
        match key.to_lowercase().as_str() {
            "insecure" => warn_if_on("skipping the verification of a hub's certificate", node, report)?,
            "pinned_certs" if !tls.pinned_certs.is_empty() => report.refuse(node, "pinned_certs of a remote"),
            // Links never use a version below 1.2.
            "min_version" if tls.min_version.as_deref() == Some("1.3") => {
                report.refuse(node, "min_version 1.3 of a remote");
            }
            _ => {}
        }
    }
    let if_set = |path: PathBuf| (!path.as_os_str().is_empty()).then_some(path);
    remote.connect_timeout_ms = remote.connect_timeout_ms.max(tls.timeout_ms);
    remote.tls = Some(RemoteTls {
        ca_file: tls.ca_file,
        cert_file: if_set(tls.cert_file),
        key_file: if_set(tls.key_file),
        server_name: None,
        handshake_first: tls.handshake_first != HandshakeFirst::Never,
    });
    Ok(())
}

/// Expands a leading `~`, and components of the form `$NAME` or `${NAME}`. An empty path means no file.
fn expand_path(path: &str) -> Option<PathBuf> {
    let expand = |(index, part): (usize, &str)| {
        let variable = match part.strip_prefix('$') {
            Some(name) => name.trim_matches(['{', '}']),
            None if index == 0 && part == "~" => "HOME",
            None => return part.to_owned(),
        };
        std::env::var(variable).unwrap_or_else(|_| part.to_owned())
    };
    let parts: Vec<String> = path.split('/').enumerate().map(expand).collect();
    (!path.is_empty()).then(|| parts.join("/").into())
}
