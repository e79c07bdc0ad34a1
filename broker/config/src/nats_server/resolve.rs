//! Turns a draft into [`Options`]: defaults, checks across keys, and warnings.

use std::path::{Path, PathBuf};

use front_amqp::config::AmqpConfig;
use front_http_common::{Api, HttpConfig};
use front_kafka::config::KafkaConfig;
use front_nats::config::{NatsConfig, TraceConfig};
use front_stomp::config::StompConfig;
use mainstem_core::config::{AuthConfig, CoreLimits, GLOBAL_ACCOUNT, SYSTEM_ACCOUNT};
use mainstem_monitoring::config::AdminConfig;
use mainstem_net::config::{ListenAddr, TlsConfig};
use mainstem_text::duration;

use super::draft::{DEFAULT_HOST, Draft, validate_port};
use super::reading::split_host_port;
use super::resolve_auth::{check_no_auth_user, resolve_auth};
use super::tls::{self, Tls};
use crate::options::{LimitsOptions, LogFormat, LogOptions, Options, Personality, StreamsOptions};
use crate::secret;
use crate::topic_filters;

const DEFAULT_PORT: u16 = 4222;
const DEFAULT_AUTH_TIMEOUT_MS: u64 = 2_000;
/// With TLS, the default authentication timeout is the TLS timeout plus this.
const TLS_AUTH_EXTRA_MS: u64 = 1_000;
/// nats-server warns about a larger `max_payload`.
const DISCOURAGED_PAYLOAD_BYTES: usize = 8 << 20;
/// The largest `max_payload` that the NATS frontend supports.
const MAX_PAYLOAD_BYTES: usize = 64 << 20;
/// Minimum `max_pending`.
const MIN_PENDING_BYTES: usize = 64 << 10;

/// Runs nats-server's startup checks on the draft, and applies defaults.
///
/// # Errors
/// A one-line message in nats-server's wording, without the program name.
pub(super) fn resolve_options(mut draft: Draft) -> Result<Options, String> {
    let cluster = std::mem::take(&mut draft.cluster).resolve()?;
    let handshakes_per_second = draft.tls.as_ref().map_or(0, |tls| tls.handshakes_per_second);
    let tls = listener_tls(&mut draft)?;
    let mut warnings = Vec::new();
    let limits = core_limits(&draft, &mut warnings)?;
    let nats = resolve_nats(&draft, tls, limits.max_pending_bytes, &mut warnings)?;
    let admin = resolve_admin(&draft, nats.tls.is_some())?;
    let mut auth = resolve_auth(&mut draft, &nats, &mut warnings)?;
    warnings.extend(secret::warnings(&auth));
    let user_exists = |name: &str| check_no_auth_user(name, &auth.users);
    draft.websocket.check(auth.operator.is_some(), user_exists)?;
    check_store_dir(&draft)?;
    let streams = resolve_streams(&draft, &auth)?;
    let mqtt = draft.mqtt.resolve(&draft.jetstream.domain)?;
    let leaf = draft.leafnodes.resolve(&auth)?;
    // Translate MQTT-style topic filters in permissions only if MQTT is enabled; otherwise `/` is an ordinary subject character.
    if mqtt.enabled {
        warnings.extend(
            topic_filters::translate(&mut auth)
                .into_iter()
                .map(|(_, warning)| warning),
        );
    }
    Ok(Options {
        personality: Personality::NatsServer,
        nats: NatsConfig {
            websocket: draft.websocket.resolve()?,
            max_connections_per_second: handshakes_per_second,
            ..nats
        },
        mqtt,
        stomp: StompConfig {
            enabled: false,
            ..StompConfig::default()
        },
        amqp: AmqpConfig {
            enabled: false,
            ..AmqpConfig::default()
        },
        kafka: KafkaConfig {
            enabled: false,
            ..KafkaConfig::default()
        },
        http: Api::ALL.map(|api| HttpConfig {
            enabled: false,
            ..HttpConfig::new(api)
        }),
        leaf,
        auth,
        admin,
        limits,
        log: LogOptions {
            format: LogFormat::NatsServer,
            file: non_empty_path(&draft.log_file),
            debug: draft.debug,
            trace: draft.trace,
            time: !draft.no_log_time,
            utc: draft.log_time_utc,
            ..LogOptions::default()
        },
        data_dir: non_empty_path(&draft.store_dir).unwrap_or_else(super::default_store_dir),
        pid_file: non_empty_path(&draft.pid_file),
        ports_file_dir: non_empty_path(&draft.ports_file_dir),
        streams,
        cluster,
        warnings,
        ..Options::default()
    })
}

fn non_empty_path(text: &str) -> Option<PathBuf> {
    (!text.is_empty()).then(|| PathBuf::from(text))
}

pub(super) fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Resolves the client listener's TLS. Flags replace the file's certificate settings, and its other TLS settings remain.
fn listener_tls(draft: &mut Draft) -> Result<Option<TlsConfig>, String> {
    let file = draft.tls.take();
    let flags = &draft.flag_tls;
    if flags.on == Some(false) {
        return Ok(None);
    }
    if !flags.given {
        return file.map(Tls::for_listener).transpose();
    }
    if flags.cert_file.is_empty() {
        return Err("TLS Server certificate must be present and valid".into());
    }
    if flags.key_file.is_empty() {
        return Err("TLS Server private key must be present and valid".into());
    }
    let mut tls = file.unwrap_or_default();
    tls.config.cert_file = PathBuf::from(&flags.cert_file);
    tls.config.key_file = PathBuf::from(&flags.key_file);
    tls.config.ca_file = non_empty_path(&flags.ca_file);
    tls.config.verify = flags.verify;
    tls::check_files(&tls.config)?;
    tls.for_listener().map(Some)
}

fn core_limits(draft: &Draft, warnings: &mut Vec<String>) -> Result<LimitsOptions, String> {
    let max_pending = match draft.max_pending {
        0 => CoreLimits::default().max_pending_bytes,
        bytes => usize::try_from(bytes).unwrap_or(0),
    };
    let max_payload = if draft.max_payload == 0 {
        1 << 20
    } else {
        draft.max_payload
    };
    if max_payload > 0 && usize::try_from(max_payload).is_ok_and(|bytes| bytes > max_pending) {
        let written = if draft.max_pending == 0 {
            max_pending as i64
        } else {
            draft.max_pending
        };
        return Err(format!(
            "max_payload ({max_payload}) cannot be higher than max_pending ({written})"
        ));
    }
    if max_pending < MIN_PENDING_BYTES {
        warnings.push(format!("max_pending has a minimum of {MIN_PENDING_BYTES} bytes"));
    }
    Ok(LimitsOptions {
        max_pending_bytes: (draft.max_pending != 0).then_some(max_pending.max(MIN_PENDING_BYTES)),
        ..LimitsOptions::default()
    })
}

fn resolve_nats(
    draft: &Draft,
    tls: Option<TlsConfig>,
    max_pending_bytes: Option<usize>,
    warnings: &mut Vec<String>,
) -> Result<NatsConfig, String> {
    let default = NatsConfig::default();
    let ms_or_default = |ns: i64, default_ms: u64| if ns <= 0 { default_ms } else { duration::to_ms(ns) };
    let lame_duck_duration_ms = ms_or_default(draft.lame_duck_duration_ns, default.lame_duck_duration_ms);
    let lame_duck_grace_ms = ms_or_default(draft.lame_duck_grace_ns, default.lame_duck_grace_ms);
    if lame_duck_grace_ms >= lame_duck_duration_ms {
        let show =
            |ms: u64| duration::format_nanos(i64::try_from(ms).unwrap_or(i64::MAX).saturating_mul(1_000_000));
        return Err(format!(
            "lame duck grace period ({}) should be strictly lower than lame duck duration ({})",
            show(lame_duck_grace_ms),
            show(lame_duck_duration_ms)
        ));
    }
    if draft.server_name.contains(' ') {
        return Err("server name cannot contain spaces".into());
    }
    check_advertise(&draft.client_advertise)?;
    let max_payload_bytes = match draft.max_payload {
        0 => default.max_payload_bytes,
        // A negative value means unlimited, which is capped at `max_pending`.
        bytes => {
            usize::try_from(bytes).unwrap_or(max_pending_bytes.unwrap_or(usize::MAX).min(MAX_PAYLOAD_BYTES))
        }
    };
    if max_payload_bytes > MAX_PAYLOAD_BYTES {
        return Err(format!(
            "max_payload ({max_payload_bytes}) cannot be higher than {MAX_PAYLOAD_BYTES}"
        ));
    }
    if max_payload_bytes > DISCOURAGED_PAYLOAD_BYTES {
        let line =
            "Maximum payloads over 8.00 MB are generally discouraged and could lead to poor performance";
        warnings.push(line.into());
    }
    // A negative value means no limit, which the frontend represents as 0.
    let limit = |number: i64| usize::try_from(number).unwrap_or(0);
    let tls_timeout_ms = tls.as_ref().map_or(tls::DEFAULT_TIMEOUT_MS, |tls| tls.timeout_ms);
    Ok(NatsConfig {
        listen: ListenAddr {
            host: non_empty(&draft.host).unwrap_or_else(|| DEFAULT_HOST.into()),
            port: if draft.port == 0 {
                DEFAULT_PORT
            } else {
                validate_port(draft.port)?
            },
        },
        client_advertise: non_empty(&draft.client_advertise),
        server_name: draft.server_name.clone(),
        allow_non_tls: draft.allow_non_tls,
        max_payload_bytes,
        max_control_line_bytes: match limit(draft.max_control_line) {
            0 => default.max_control_line_bytes,
            bytes => bytes,
        },
        max_connections: draft.max_connections.map_or(default.max_connections, limit),
        rejects_all_connections: draft.max_connections == Some(0),
        max_subscriptions: limit(draft.max_subscriptions),
        max_subject_tokens: limit(draft.max_subscription_tokens),
        ping_interval_ms: ms_or_default(draft.ping_interval_ns, default.ping_interval_ms),
        max_pings_out: match u32::try_from(draft.ping_max) {
            Ok(0) | Err(_) => default.max_pings_out,
            Ok(pings) => pings,
        },
        write_deadline_ms: ms_or_default(draft.write_deadline_ns, default.write_deadline_ms),
        auth_timeout_ms: match duration::seconds_to_ms(draft.auth_timeout_seconds) {
            0 if tls.is_some() => tls_timeout_ms + TLS_AUTH_EXTRA_MS,
            0 => DEFAULT_AUTH_TIMEOUT_MS,
            ms => ms,
        },
        no_header_support: draft.no_header_support,
        lame_duck_duration_ms,
        lame_duck_grace_ms,
        no_advertise: draft.no_advertise,
        trace: TraceConfig {
            headers_only: draft.trace_headers,
            max_payload_bytes: usize::try_from(draft.max_traced_bytes).unwrap_or(0),
        },
        tls,
        ..default
    })
}

/// Checks that `advertise` is a host, with or without a port.
fn check_advertise(advertise: &str) -> Result<(), String> {
    let is_host = !advertise.contains(':') || (advertise.starts_with('[') && advertise.ends_with(']'));
    let reason = match split_host_port(advertise) {
        _ if is_host => return Ok(()),
        Some((_, port)) if port.trim().parse::<i64>().is_ok() => return Ok(()),
        Some(_) => "invalid port",
        None => "too many colons in address",
    };
    Err(format!(
        "Error setting server INFO with ClientAdvertise value of {advertise}, err=address {advertise}: {reason}"
    ))
}

fn resolve_admin(draft: &Draft, has_tls: bool) -> Result<AdminConfig, String> {
    let http = draft.http_port;
    let https = draft.https_port;
    if http != 0 && https != 0 {
        let reason = format!("can't specify both HTTP ({http}) and HTTPs ({https}) ports");
        return Err(format!("Can't start monitoring: {reason}"));
    }
    if https != 0 && !has_tls {
        return Err("Can't start monitoring: TLS cert and key required for HTTPS".into());
    }
    let host = [&draft.http_host, &draft.host]
        .into_iter()
        .find(|host| !host.is_empty());
    Ok(AdminConfig {
        host: Some(host.map_or_else(|| DEFAULT_HOST.to_owned(), String::clone)),
        port: match http + https {
            0 => None,
            number => Some(validate_port(number)?),
        },
        metrics_port: None,
        tls: https != 0,
        base_path: base_path(&draft.http_base_path),
        ..AdminConfig::default()
    })
}

/// Normalizes a base path: `a//b/` becomes `/a/b`, and `/` becomes empty.
fn base_path(written: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in written.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    parts.iter().map(|part| format!("/{part}")).collect()
}

/// Resolves the stream options. The global account has JetStream if no accounts besides the system account are defined;
/// otherwise accounts must enable it.
fn resolve_streams(draft: &Draft, auth: &AuthConfig) -> Result<StreamsOptions, String> {
    let system = auth.system_account.as_deref().unwrap_or(SYSTEM_ACCOUNT);
    if draft
        .jetstream
        .accounts
        .iter()
        .any(|account| account.enabled && account.name == system)
    {
        return Err(format!(
            "Can't start JetStream: jetstream can not be enabled on the system account {system:?}"
        ));
    }
    let others_enabled = auth
        .accounts
        .iter()
        .all(|account| account.name == system || account.name == GLOBAL_ACCOUNT);
    let jetstream = &draft.jetstream;
    // Unset or negative limits select the default, a share of the available resources.
    let limit = |bytes: Option<i64>| bytes.and_then(|bytes| u64::try_from(bytes).ok());
    Ok(StreamsOptions {
        enabled: jetstream.enabled,
        max_store_bytes: limit(jetstream.max_store),
        max_memory_bytes: limit(jetstream.max_memory),
        domain: non_empty(&jetstream.domain),
        strict: jetstream.strict,
        limits: jetstream.limits,
        accounts: jetstream.accounts.clone(),
        others_enabled,
        ..StreamsOptions::default()
    })
}

/// Fails startup if the store path is a file, even before anything needs to be stored.
fn check_store_dir(draft: &Draft) -> Result<(), String> {
    if draft.jetstream.enabled && !draft.store_dir.is_empty() && Path::new(&draft.store_dir).is_file() {
        return Err("Can't start JetStream: storage directory is not a directory".into());
    }
    Ok(())
}
