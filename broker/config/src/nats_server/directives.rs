//! The top-level keys of the configuration file.

use mainstem_text::duration::{self, SECOND};
use nats_conf::{Map, Node, Value};

use super::draft::Draft;
use super::reading::{
    ReadResult, Report, boolean, duration_ns, error_at, go_type, host_port, integer, map_or,
    refuse_unless_empty, text, texts, warn_if_on,
};
use super::schema;
use super::{accounts, authorization, cluster, jetstream, leafnodes, mqtt, tls, websocket};

/// Minimum `lame_duck_duration`.
const MIN_LAME_DUCK_NS: i64 = 30 * SECOND;

/// Reads all top-level keys into `draft`.
pub(super) fn read(draft: &mut Draft, file: &Map, report: &mut Report) {
    report.each_key(file, |report, key, written, node| {
        if let Some(yaml_key) = yaml_key(key) {
            draft.key_positions.insert(yaml_key, node.at.clone());
        }
        let is_read = read_listener_key(draft, key, node, report)?
            || read_logging_key(draft, key, node, report)?
            || read_limit_key(draft, key, node, report)?
            || read_identity_key(draft, key, node, report)?
            || draft.operator.read_key(key, node, report)?
            || read_block_key(draft, key, node, report)?
            || check_ignored_key(key, node, report)?;
        if !is_read {
            report.unknown_field(written, node);
        }
        Ok(())
    });
}

/// Returns the key under which [`crate::nats_auth::resolve`] reports a problem with a directive.
fn yaml_key(directive: &str) -> Option<&'static str> {
    Some(match directive {
        "accounts" => "auth.accounts",
        "mappings" | "maps" => "auth.mappings",
        "authorization" => "auth.users",
        "no_auth_user" => "auth.no_auth_user",
        "system_account" | "system" => "auth.system_account",
        "resolver" | "account_resolver" | "accounts_resolver" => "auth.operator.resolver",
        "resolver_preload" => "auth.operator.preload",
        "default_sentinel" => "auth.operator.default_sentinel",
        _ => return None,
    })
}

/// Reads `key` into `draft` if it is a listener setting. Returns whether the key was recognized.
fn read_listener_key(draft: &mut Draft, key: &str, node: &Node, report: &mut Report) -> ReadResult<bool> {
    match key {
        "listen" => {
            let address = host_port(node)?;
            (draft.host, draft.port) = (address.host, address.port);
        }
        "port" => draft.port = integer(node)?,
        "host" | "net" => draft.host = text(node)?.to_owned(),
        "client_advertise" => draft.client_advertise = text(node)?.to_owned(),
        "server_name" if text(node)?.contains(' ') => {
            return Err(error_at(node, "server name cannot contain spaces"));
        }
        "server_name" => draft.server_name = text(node)?.to_owned(),
        "http" => {
            let address = host_port(node)?;
            (draft.http_host, draft.http_port) = (address.host, address.port);
        }
        "https" => {
            let address = host_port(node)?;
            (draft.http_host, draft.https_port) = (address.host, address.port);
        }
        "http_port" | "monitor_port" => draft.http_port = integer(node)?,
        "https_port" => draft.https_port = integer(node)?,
        "http_base_path" => draft.http_base_path = text(node)?.to_owned(),
        "tls" => draft.tls = Some(tls::read_client_block(node, report)?),
        "allow_non_tls" => draft.allow_non_tls = boolean(node)?,
        "websocket" | "ws" => websocket::read_directive(&mut draft.websocket, node, report)?,
        "proxy_protocol" if boolean(node)? => report.refuse(node, "the PROXY protocol"),
        "proxy_protocol" => {}
        _ => return Ok(false),
    }
    Ok(true)
}

fn read_logging_key(draft: &mut Draft, key: &str, node: &Node, report: &mut Report) -> ReadResult<bool> {
    match key {
        "debug" => draft.debug = boolean(node)?,
        "trace" => draft.trace = boolean(node)?,
        // In nats-server, this also traces its internal clients, which do not exist here.
        "trace_verbose" => draft.trace = boolean(node)?,
        "trace_headers" => {
            draft.trace = boolean(node)?;
            draft.trace_headers = draft.trace;
        }
        "logtime" => draft.no_log_time = !boolean(node)?,
        "logtime_utc" => draft.log_time_utc = boolean(node)?,
        "logfile" | "log_file" => draft.log_file = text(node)?.to_owned(),
        "pidfile" | "pid_file" => draft.pid_file = text(node)?.to_owned(),
        "ports_file_dir" => draft.ports_file_dir = text(node)?.to_owned(),
        "logfile_size_limit" | "log_size_limit" | "logfile_max_num" | "log_max_num" => {
            integer(node)?;
            report.warn_unsupported(node, "rotating the log file");
        }
        "syslog" => {
            if boolean(node)? {
                report.warn_unsupported(node, "syslog");
            }
        }
        "remote_syslog" => {
            text(node)?;
            report.warn_unsupported(node, "syslog");
        }
        "max_traced_msg_len" => draft.max_traced_bytes = integer(node)?,
        "prof_port" => {
            integer(node)?;
            report.warn_unsupported(node, "a profiling port");
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn read_limit_key(draft: &mut Draft, key: &str, node: &Node, report: &mut Report) -> ReadResult<bool> {
    match key {
        "max_control_line" => draft.max_control_line = int32(key, node)?,
        "max_payload" => draft.max_payload = int32(key, node)?,
        "max_pending" => draft.max_pending = integer(node)?,
        "max_connections" | "max_conn" => draft.max_connections = Some(integer(node)?),
        "max_subscriptions" | "max_subs" => draft.max_subscriptions = integer(node)?,
        "max_sub_tokens" | "max_subscription_tokens" => {
            draft.max_subscription_tokens = match integer(node)? {
                256.. => return Err(error_at(node, format_args!("{key} value is too big"))),
                ..=0 => return Err(error_at(node, format_args!("{key} value can not be negative"))),
                tokens => tokens,
            }
        }
        "ping_interval" => draft.ping_interval_ns = duration_ns(key, node, report)?,
        "ping_max" => draft.ping_max = integer(node)?,
        "write_deadline" => draft.write_deadline_ns = duration_ns(key, node, report)?,
        "write_timeout" => {
            if schema::write_policy(node)? == "retry" {
                report.warn_unsupported(node, "keeping slow consumers connected");
            }
        }
        "lame_duck_duration" => draft.lame_duck_duration_ns = lame_duck_duration(node)?,
        "lame_duck_grace_period" => draft.lame_duck_grace_ns = lame_duck_grace(node)?,
        "no_header_support" => draft.no_header_support = boolean(node)?,
        _ => return Ok(false),
    }
    Ok(true)
}

/// Reads an integer that nats-server stores in 32 bits.
fn int32(key: &str, node: &Node) -> ReadResult<i64> {
    let number = integer(node)?;
    if number > i64::from(i32::MAX) {
        return Err(error_at(node, format_args!("{key} value is too big")));
    }
    Ok(number)
}

fn lame_duck_duration(node: &Node) -> ReadResult<i64> {
    let ns = duration::parse(text(node)?)
        .map_err(|error| error_at(node, format_args!("error parsing lame_duck_duration: {error}")))?;
    if ns < MIN_LAME_DUCK_NS {
        let found = duration::format_nanos(ns);
        let reason = format!("invalid lame_duck_duration of {found}, minimum is 30 seconds");
        return Err(error_at(node, reason));
    }
    Ok(ns)
}

fn lame_duck_grace(node: &Node) -> ReadResult<i64> {
    let ns = duration::parse(text(node)?).map_err(|error| {
        error_at(
            node,
            format_args!("error parsing lame_duck_grace_period: {error}"),
        )
    })?;
    if ns < 0 {
        return Err(error_at(
            node,
            "invalid lame_duck_grace_period, needs to be positive",
        ));
    }
    Ok(ns)
}

fn read_identity_key(draft: &mut Draft, key: &str, node: &Node, report: &mut Report) -> ReadResult<bool> {
    match key {
        "server_tags" => draft.cluster.tags = texts("tags", node, report)?,
        "authorization" => authorization::read_directive(draft, node, report)?,
        "accounts" => accounts::read_directive(draft, node, report)?,
        "no_auth_user" => draft.no_auth_user = text(node)?.to_owned(),
        "system_account" | "system" => match &node.value {
            Value::String(name) => draft.system_account.clone_from(name),
            _ => return Err(error_at(node, "system account name must be a string")),
        },
        "no_system_account" | "no_system" | "no_sys_acc" => warn_if_on(key, node, report)?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn read_block_key(draft: &mut Draft, key: &str, node: &Node, report: &mut Report) -> ReadResult<bool> {
    match key {
        "jetstream" => jetstream::read_directive(draft, node, report)?,
        "store_dir" | "storedir" => draft.set_store_dir(node, text(node)?)?,
        "cluster" => cluster::read_directive(draft, node, report)?,
        "gateway" => refuse_unless_empty("a gateway", "Expected gateway to be a map, got %T", node, report)?,
        "default_js_domain" => {
            let expected = "error default_js_domain config: unsupported type %T";
            refuse_unless_empty(key, expected, node, report)?;
        }
        "leaf" | "leafnodes" => leafnodes::read_directive(&mut draft.leafnodes, node, report)?,
        "mqtt" => mqtt::read_directive(&mut draft.mqtt, node, report)?,
        "ocsp" => check_ocsp(node, report)?,
        "ocsp_cache" => check_ocsp_cache(node, report)?,
        "mappings" | "maps" => accounts::read_global_mappings(draft, node, report)?,
        "proxies" => {
            map_or(node, "expected proxies to be a map/struct, got %T")?;
            report.warn_unsupported(node, "trusting proxies");
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn check_ocsp(node: &Node, report: &mut Report) -> ReadResult<()> {
    let is_off = match &node.value {
        Value::Bool(on) => !on,
        Value::Map(map) => map.get("mode").is_some_and(
            |mode| matches!(&mode.value, Value::String(mode) if mode.eq_ignore_ascii_case("never")),
        ),
        other => {
            let found = go_type(other);
            return Err(error_at(
                node,
                format_args!("error parsing ocsp config: unsupported type {found}"),
            ));
        }
    };
    if !is_off {
        report.refuse(node, "OCSP stapling");
    }
    Ok(())
}

fn check_ocsp_cache(node: &Node, report: &mut Report) -> ReadResult<()> {
    if !matches!(node.value, Value::Bool(_)) {
        map_or(node, "error parsing tags: unsupported type %T")?;
    }
    report.warn_unsupported(node, "OCSP");
    Ok(())
}

/// Type-checks the keys that have no effect. Warns about those that change what nats-server's clients or operators see.
fn check_ignored_key(key: &str, node: &Node, report: &mut Report) -> ReadResult<bool> {
    match key {
        "disable_sublist_cache" | "no_sublist_cache" => {
            boolean(node)?;
        }
        "connect_error_reports" | "reconnect_error_reports" | "prof_block_rate" => {
            integer(node)?;
        }
        "no_fast_producer_stall" => warn_if_on(key, node, report)?,
        "max_closed_clients" => {
            integer(node)?;
            report.warn_unsupported(node, key);
        }
        "server_metadata" => {
            map_or(node, "error parsing metadata: unsupported type %T")?;
            report.warn_unsupported(node, key);
        }
        "feature_flags" => {
            map_or(node, "error parsing feature flags: unsupported type %T")?;
            report.warn_unsupported(node, key);
        }
        _ => return Ok(false),
    }
    Ok(true)
}
