//! The `jetstream` block, at the top level and in accounts.

use mainstem_text::duration;
use nats_conf::{Node, Value};

use super::draft::Draft;
use super::permissions::display_value;
use super::reading::{ReadResult, Report, boolean, error_at, go_type, integer, map_or, text};
use super::schema::{self, Key, Kind};
use crate::options::{AccountStreams, StreamLimits};

const CIPHER: Key = Key {
    names: &["cipher"],
    kind: Kind::Word(&["chacha", "chachapoly", "aes"], "Unknown cipher type"),
};

const BATCH_KEYS: &[Key] = &[
    Key {
        names: &["max_inflight_per_stream", "max_inflight_total", "max_msgs"],
        kind: Kind::Integer,
    },
    Key {
        names: &["timeout"],
        kind: Kind::GoDuration,
    },
];

const LIMITS_KEYS: &[Key] = &[
    Key {
        names: &["max_ack_pending", "max_ha_assets", "max_request_batch"],
        kind: Kind::Integer,
    },
    Key {
        names: &["duplicate_window"],
        kind: Kind::GoDuration,
    },
    Key {
        names: &["batch"],
        kind: Kind::Map(BATCH_KEYS, "Expected a map to define batch limits, got %T"),
    },
];

const TPM_KEYS: &[Key] = &[
    Key {
        names: &["keys_file", "encryption_password", "srk_password"],
        kind: Kind::Text,
    },
    Key {
        names: &["pcr"],
        kind: Kind::Integer,
    },
    CIPHER,
];

const SERVER_KEYS: &[Key] = &[
    Key {
        names: &["strict", "enable", "enabled", "meta_compact_sync"],
        kind: Kind::Bool,
    },
    Key {
        names: &[
            "store",
            "store_dir",
            "storedir",
            "domain",
            "extension_hint",
            "unique_tag",
        ],
        kind: Kind::Text,
    },
    Key {
        names: &[
            "key",
            "ek",
            "encryption_key",
            "prev_key",
            "prev_ek",
            "prev_encryption_key",
        ],
        kind: Kind::Text,
    },
    CIPHER,
    Key {
        names: &["sync", "sync_interval"],
        kind: Kind::SyncInterval,
    },
    Key {
        names: &[
            "max_memory_store",
            "max_mem_store",
            "max_mem",
            "max_file_store",
            "max_file",
            "max_outstanding_catchup",
            "max_buffered_size",
            "meta_compact_size",
        ],
        kind: Kind::Size,
    },
    Key {
        names: &["max_buffered_msgs", "request_queue_limit", "info_queue_limit"],
        kind: Kind::Integer,
    },
    Key {
        names: &["meta_compact"],
        kind: Kind::Range(0, i64::MAX, "Expected an absolute size for \"meta_compact\""),
    },
    Key {
        names: &["max_concurrent_io"],
        kind: Kind::Range(
            4,
            8192,
            "Expected an absolute size for \"max_concurrent_io\" between 4 and 8192",
        ),
    },
    Key {
        names: &["limits"],
        kind: Kind::Map(LIMITS_KEYS, "Expected a map to define JetStreamLimits, got %T"),
    },
    Key {
        names: &["tpm"],
        kind: Kind::Map(TPM_KEYS, "Expected a map to define JetStreamLimits, got %T"),
    },
];

const ACCOUNT_KEYS: &[Key] = &[
    Key {
        names: &[
            "max_memory",
            "max_mem",
            "mem",
            "memory",
            "max_store",
            "max_file",
            "max_disk",
            "store",
            "disk",
            "max_streams",
            "streams",
            "max_consumers",
            "consumers",
            "mem_max_stream_bytes",
            "memory_max_stream_bytes",
            "disk_max_stream_bytes",
            "store_max_stream_bytes",
            "max_ack_pending",
        ],
        kind: Kind::Integer,
    },
    Key {
        names: &["max_bytes_required", "max_stream_bytes", "max_bytes"],
        kind: Kind::Bool,
    },
    Key {
        names: &["cluster_traffic"],
        kind: Kind::Word(
            &["", "system", "owner"],
            "Expected 'system' or 'owner' string value for \"cluster_traffic\"",
        ),
    },
];

/// Reads the top-level block.
pub(super) fn read_directive(draft: &mut Draft, node: &Node, report: &mut Report) -> ReadResult<()> {
    let Value::Map(map) = &node.value else {
        draft.jetstream.enabled = is_enabled(node)?;
        return Ok(());
    };
    let problems = report.errors.len();
    schema::check(SERVER_KEYS, map, report);
    if report.errors.len() > problems {
        return Ok(());
    }
    draft.jetstream.enabled = true;
    report.each_key(map, |report, key, _, node| {
        read_server_key(draft, key, node, report)
    });
    Ok(())
}

fn read_server_key(draft: &mut Draft, key: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
    let jetstream = &mut draft.jetstream;
    match key {
        "enable" | "enabled" => jetstream.enabled = boolean(node)?,
        "store" | "store_dir" | "storedir" => draft.set_store_dir(node, text(node)?)?,
        "domain" => text(node)?.clone_into(&mut jetstream.domain),
        "strict" => jetstream.strict = boolean(node)?,
        "max_memory_store" | "max_mem_store" | "max_mem" => {
            jetstream.max_memory = Some(schema::size(key, node)?);
        }
        "max_file_store" | "max_file" => jetstream.max_store = Some(schema::size(key, node)?),
        "key" | "ek" | "encryption_key" | "tpm" => report.refuse(node, "encryption at rest"),
        // Ignored: acknowledged writes are always fsynced, and a cipher needs a key, which is refused above.
        "sync" | "sync_interval" | "cipher" => {}
        "prev_key" | "prev_ek" | "prev_encryption_key" => {}
        "limits" => {
            let limits = map_or(node, "Expected a map to define JetStreamLimits, got %T")?;
            for (key, node) in limits.iter() {
                read_limit(&mut jetstream.limits, &key.to_lowercase(), node, report);
            }
        }
        _ => report.warn_unsupported(node, "this JetStream option"),
    }
    Ok(())
}

/// Reads one key of `limits`. Type errors were already reported. A value that is not positive means no limit.
fn read_limit(limits: &mut StreamLimits, key: &str, node: &Node, report: &mut Report) {
    let positive = |number: i64| u64::try_from(number).ok().filter(|number| *number > 0);
    let count = || {
        let count = integer(node).ok().and_then(positive);
        count.map(|count| u32::try_from(count).unwrap_or(u32::MAX))
    };
    let time_ms = || {
        let time_ns = text(node).ok().and_then(|text| duration::parse(text).ok());
        time_ns
            .and_then(positive)
            .map(|time_ns| (time_ns / 1_000_000).max(1))
    };
    match key {
        "max_ack_pending" => limits.max_ack_pending = count(),
        "max_request_batch" => limits.max_request_batch = count(),
        "duplicate_window" => limits.max_duplicate_window_ms = time_ms(),
        "batch" => {
            if let Value::Map(batch) = &node.value {
                for (key, node) in batch.iter() {
                    read_limit(limits, &format!("batch.{}", key.to_lowercase()), node, report);
                }
            }
        }
        "batch.max_inflight_per_stream" => limits.max_batch_inflight_per_stream = count(),
        "batch.max_inflight_total" => limits.max_batch_inflight_total = count(),
        "batch.max_msgs" => limits.max_batch_size = count(),
        "batch.timeout" => limits.max_batch_timeout_ms = time_ms(),
        _ => report.warn_unsupported(node, "this stream limit"),
    }
}

/// Reads an account's JetStream limits; `None` if JetStream is disabled for it.
pub(super) fn account_limits(
    name: &str,
    node: &Node,
    report: &mut Report,
) -> ReadResult<Option<AccountStreams>> {
    let mut account = AccountStreams {
        name: name.to_owned(),
        ..AccountStreams::default()
    };
    let Value::Map(map) = &node.value else {
        return Ok(is_enabled(node)?.then_some(account));
    };
    schema::check(ACCOUNT_KEYS, map, report);
    for (key, node) in map.iter() {
        read_account_key(&mut account, &key.to_lowercase(), node);
    }
    Ok(Some(account))
}

/// Reads one of an account's limits. Type errors were already reported.
fn read_account_key(account: &mut AccountStreams, key: &str, node: &Node) {
    let bytes = integer(node).ok().and_then(|bytes| u64::try_from(bytes).ok());
    let count = bytes.map(|count| u32::try_from(count).unwrap_or(u32::MAX));
    match key {
        "max_memory" | "max_mem" | "mem" | "memory" => account.max_memory_bytes = bytes,
        "max_store" | "max_file" | "max_disk" | "store" | "disk" => account.max_store_bytes = bytes,
        // In nats-server's format, 0 means no limit.
        "max_streams" | "streams" => account.max_streams = count.filter(|count| *count > 0),
        "max_consumers" | "consumers" => account.max_consumers = count,
        "max_ack_pending" => account.max_ack_pending = count,
        "mem_max_stream_bytes" | "memory_max_stream_bytes" => account.max_memory_stream_bytes = bytes,
        "disk_max_stream_bytes" | "store_max_stream_bytes" => account.max_store_stream_bytes = bytes,
        "max_bytes_required" | "max_stream_bytes" | "max_bytes" => {
            account.max_bytes_required = boolean(node).unwrap_or_default();
        }
        _ => {}
    }
}

fn is_enabled(node: &Node) -> ReadResult<bool> {
    match &node.value {
        Value::Bool(on) => Ok(*on),
        Value::String(word) => match word.to_lowercase().as_str() {
            "enabled" | "enable" => Ok(true),
            "disabled" | "disable" => Ok(false),
            _ => {
                let found = display_value(&node.value);
                let reason = format!("Expected 'enabled' or 'disabled' for string value, got '{found}'");
                Err(error_at(node, reason))
            }
        },
        other => {
            let found = go_type(other);
            Err(error_at(
                node,
                format_args!("Expected map, bool or string to define JetStream, got {found}"),
            ))
        }
    }
}
