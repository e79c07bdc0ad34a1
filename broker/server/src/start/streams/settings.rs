//! Converts the stream options into settings for the stream service and the JetStream API, and logs them.

use std::fs;
use std::io;
use std::path::Path;

use front_jetstream::{API_LEVEL, JetStreamConfig, RequestLimits};
use mainstem_config::options::{AccountStreams, Options, StreamsOptions};
use mainstem_streams::AccountLimits;

use super::capacity;
use crate::start::{StartError, memory_plan};

/// Storage limits for all streams together.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct StorageLimits {
    /// Whether `memory_bytes` comes from the memory plan, and not from a setting.
    pub(super) is_memory_planned: bool,
    pub(super) memory_bytes: u64,
    pub(super) store_bytes: u64,
}

impl StorageLimits {
    /// Returns the configured limits, or their defaults.
    pub(super) fn resolve(options: &Options, dir: &Path) -> Result<Self, StartError> {
        mainstem_storage::create_data_dir(dir).map_err(|source| StartError::File {
            what: format!("cannot create {}", dir.display()),
            source,
        })?;
        capacity::record_if_new(dir).map_err(|source| StartError::File {
            what: format!("cannot write to {}", dir.display()),
            source,
        })?;
        Ok(Self {
            is_memory_planned: options.streams.max_memory_bytes.is_none(),
            memory_bytes: memory_plan(options).max_memory_bytes as u64,
            store_bytes: options
                .streams
                .max_store_bytes
                .unwrap_or_else(|| capacity::default_max_store(dir)),
        })
    }
}

pub(super) fn service_options(options: &StreamsOptions, bounds: &StorageLimits) -> mainstem_streams::Options {
    let limits = request_limits(options);
    mainstem_streams::Options {
        max_ack_pending: limits.max_ack_pending,
        max_request_batch: limits.max_request_batch,
        max_duplicate_window_ns: limits.max_duplicate_window_ns,
        max_memory_bytes: signed_limit(Some(bounds.memory_bytes)),
        max_store_bytes: signed_limit(Some(bounds.store_bytes)),
        account_limits: account_limits(options),
        default_limits: default_limits(options),
        watches_clock: true,
        ..mainstem_streams::Options::default()
    }
}

fn request_limits(options: &StreamsOptions) -> RequestLimits {
    let count = |count: Option<u32>| count.map_or(0, i64::from);
    let window_ms = options.limits.max_duplicate_window_ms.unwrap_or(0);
    RequestLimits {
        max_ack_pending: count(options.limits.max_ack_pending),
        max_request_batch: count(options.limits.max_request_batch),
        max_batch_inflight_per_stream: count(options.limits.max_batch_inflight_per_stream),
        max_batch_inflight_total: count(options.limits.max_batch_inflight_total),
        max_batch_size: count(options.limits.max_batch_size),
        max_batch_timeout_ns: i64::try_from(
            options
                .limits
                .max_batch_timeout_ms
                .unwrap_or(0)
                .saturating_mul(1_000_000),
        )
        .unwrap_or(i64::MAX),
        max_duplicate_window_ns: i64::try_from(window_ms.saturating_mul(1_000_000)).unwrap_or(i64::MAX),
    }
}

pub(super) fn default_limits(options: &StreamsOptions) -> AccountLimits {
    AccountLimits {
        enabled: options.others_enabled,
        ..AccountLimits::default()
    }
}

pub(super) fn account_limits(options: &StreamsOptions) -> Vec<(Box<str>, AccountLimits)> {
    let accounts = options.accounts.iter();
    accounts
        .map(|account| (account.name.as_str().into(), limits(account)))
        .collect()
}

fn limits(account: &AccountStreams) -> AccountLimits {
    let count = |count: Option<u32>| count.map_or(-1, i64::from);
    AccountLimits {
        enabled: account.enabled,
        max_memory_bytes: signed_limit(account.max_memory_bytes),
        max_store_bytes: signed_limit(account.max_store_bytes),
        max_streams: count(account.max_streams),
        max_consumers: count(account.max_consumers),
        max_ack_pending: count(account.max_ack_pending),
        memory_max_stream_bytes: signed_limit(account.max_memory_stream_bytes),
        store_max_stream_bytes: signed_limit(account.max_store_stream_bytes),
        max_bytes_required: account.max_bytes_required,
    }
}

/// Converts a limit to the form in which -1 means no limit.
pub(super) fn signed_limit(bytes: Option<u64>) -> i64 {
    bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX))
}

pub(super) fn front_config(options: &Options, dir: &Path, bounds: &StorageLimits) -> JetStreamConfig {
    JetStreamConfig {
        domain: options.streams.domain.as_deref().map(Into::into),
        strict: options.streams.strict,
        store_dir: dir.to_owned(),
        max_memory_bytes: bounds.memory_bytes,
        max_store_bytes: bounds.store_bytes,
        limits: request_limits(&options.streams),
    }
}

/// Logs nats-server's JetStream banner, which client test suites parse.
pub(super) fn log_banner(options: &StreamsOptions, dir: &Path, bounds: &StorageLimits) {
    let dir = fs::canonicalize(dir).unwrap_or_else(|_: io::Error| dir.to_owned());
    tracing::info!("---------------- JETSTREAM ----------------");
    tracing::info!("  Strict:          {}", options.strict);
    tracing::info!("  Max Memory:      {}", format_bytes(bounds.memory_bytes));
    tracing::info!("  Max Storage:     {}", format_bytes(bounds.store_bytes));
    tracing::info!("  Store Directory: \"{}\"", dir.display());
    if let Some(domain) = &options.domain {
        tracing::info!("  Domain:          {domain}");
    }
    tracing::info!("  API Level:       {API_LEVEL}");
    tracing::info!("-------------------------------------------");
    if has_streams_of_nats_server(&dir) {
        tracing::warn!(
            "{} contains streams stored by nats-server: they are ignored and left unchanged",
            dir.display()
        );
    }
}

/// Whether `dir` holds nats-server's streams, which it stores in `<account>/streams`.
fn has_streams_of_nats_server(dir: &Path) -> bool {
    let accounts = fs::read_dir(dir).into_iter().flatten().flatten();
    accounts
        .into_iter()
        .any(|account| account.path().join("streams").is_dir())
}

/// Formats a size as nats-server does, in powers of 1,024: `5.78 GB`.
pub(super) fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let exponent = bytes.ilog2() / 10;
    let scaled = bytes as f64 / (1_u64 << (10 * exponent)) as f64;
    format!("{scaled:.2} {}", UNITS[exponent as usize - 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nats_server_store_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("log")).unwrap();
        assert!(!has_streams_of_nats_server(dir.path()));
        fs::create_dir_all(dir.path().join("$G/streams/ORDERS")).unwrap();
        assert!(has_streams_of_nats_server(dir.path()));
        assert!(!has_streams_of_nats_server(&dir.path().join("none")));
    }

    #[test]
    fn sizes_are_formatted_like_nats_server() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.00 KB"),
            (6_206_236_876, "5.78 GB"),
            (u64::MAX, "16.00 EB"),
        ] {
            assert_eq!(format_bytes(bytes), text);
        }
    }

    #[test]
    fn options_select_the_accounts_with_streams() {
        let account = |name: &str, enabled| AccountStreams {
            name: name.to_owned(),
            enabled,
            ..AccountStreams::default()
        };
        let mut options = StreamsOptions {
            accounts: vec![account("A", true), account("B", false)],
            ..StreamsOptions::default()
        };
        let has = |options: &StreamsOptions| {
            let listed = account_limits(options);
            [listed[0].1, listed[1].1, default_limits(options)].map(|limits| limits.enabled)
        };
        assert_eq!(has(&options), [true, false, true]);
        options.others_enabled = false;
        assert_eq!(has(&options), [true, false, false]);
        assert_eq!(limits(&account("A", true)), AccountLimits::default());
    }
}
