//! Keys of stream storage, and of per-account storage limits.

use super::fields::{FieldValue, at};
use super::rules::{DOMAIN, WORD};
use super::{GIB, HOUR_MS, KIB, MAX_BYTES, MIB, TIB};
use crate::kind::Kind;
use crate::options::{AccountStreams, StreamsOptions};
use crate::schema::{Key, KeyError, Records};

const MAX_COUNT: u64 = u32::MAX as u64;

pub static STREAMS: &[Key<StreamsOptions>] = &[
    Key::value(
        "enabled",
        Kind::Switch,
        at!(StreamsOptions, enabled),
        "Enable stream storage. If false, the broker persists no messages.",
    )
    .flag("streams"),
    Key::optional(
        "max_store",
        Kind::Size {
            min: 0,
            max: MAX_BYTES,
        },
        at!(StreamsOptions, max_store_bytes),
        "40% of the disk space that the store can use, at startup",
        "Maximum disk storage for streams across all accounts.",
    )
    .flag("max-store"),
    Key::optional(
        "max_memory",
        Kind::Size {
            min: 0,
            max: MAX_BYTES,
        },
        at!(StreamsOptions, max_memory_bytes),
        "a quarter of limits.memory, less 32 MiB",
        "Maximum size of memory streams across all accounts.",
    )
    .flag("max-memory"),
    Key::optional(
        "domain",
        Kind::Text(DOMAIN),
        at!(StreamsOptions, domain),
        "no domain",
        "JetStream domain. The API is also served at $JS.DOMAIN.API.",
    ),
    Key::value(
        "strict",
        Kind::Switch,
        at!(StreamsOptions, strict),
        "Reject JetStream API requests with unknown fields.",
    ),
    Key::optional(
        "tail",
        Kind::Size {
            min: MIB,
            max: 64 * GIB,
        },
        at!(StreamsOptions, tail_bytes),
        "a share of limits.memory, up to 16 MiB",
        "Size of the cache for recently written messages.",
    ),
    Key::optional(
        "log_cache",
        Kind::Size {
            min: 64 * KIB,
            max: 64 * GIB,
        },
        at!(StreamsOptions, log_cache_bytes),
        "a share of limits.memory, up to 16 MiB",
        "Size of the read cache for older messages.",
    ),
    Key::optional(
        "index_cache",
        Kind::Size {
            min: MIB,
            max: 64 * GIB,
        },
        at!(StreamsOptions, index_cache_bytes),
        "a share of limits.memory, up to 64 MiB",
        "Size of the index block cache.",
    ),
    Key::optional(
        "blob_threshold",
        Kind::Size { min: KIB, max: GIB },
        at!(StreamsOptions, blob_threshold_bytes),
        "by load and disk",
        "Size from which a commit is written once, to a blob file, instead of to the write-ahead log and a table. 1 GiB turns blob files off.",
    ),
    Key::optional(
        "min_free",
        Kind::Size { min: MIB, max: TIB },
        at!(StreamsOptions, min_free_bytes),
        "1/128 of the disk, up to 64 MiB",
        "Minimum free disk space. Below it nothing is stored; non-persistent messaging continues.",
    ),
    Key::value(
        "max_garbage_percent",
        Kind::Count { min: 5, max: 95 },
        at!(StreamsOptions, max_garbage_percent),
        "Percentage of deleted data in a log segment above which the segment is compacted.",
    ),
    Key::value(
        "scrub_interval",
        Kind::Duration {
            min: 0,
            max: 366 * 24 * HOUR_MS,
        },
        at!(StreamsOptions, scrub_interval_ms),
        "Time between scrubs, which verify all data that the node stores. 0 scrubs only on request.",
    ),
    Key::value(
        "scrub_rate",
        Kind::Size { min: 0, max: TIB },
        at!(StreamsOptions, scrub_bytes_per_s),
        "Maximum data that a scrub reads per second. 0 removes the limit.",
    ),
    Key::optional(
        "max_ack_pending",
        COUNT,
        at!(StreamsOptions, limits.max_ack_pending),
        "no limit",
        "Maximum unacknowledged messages per consumer, in any account.",
    ),
    Key::optional(
        "max_request_batch",
        COUNT,
        at!(StreamsOptions, limits.max_request_batch),
        "no limit",
        "Maximum batch size of a pull request.",
    ),
    Key::optional(
        "max_duplicate_window",
        Kind::Duration {
            min: 100,
            max: 366 * 24 * HOUR_MS,
        },
        at!(StreamsOptions, limits.max_duplicate_window_ms),
        "no limit",
        "Maximum deduplication window of a stream.",
    ),
    Key::optional(
        "max_batch_inflight_per_stream",
        COUNT,
        at!(StreamsOptions, limits.max_batch_inflight_per_stream),
        "50 atomic and 1000 fast batches",
        "Maximum open batches of each kind per stream and node.",
    ),
    Key::optional(
        "max_batch_inflight_total",
        COUNT,
        at!(StreamsOptions, limits.max_batch_inflight_total),
        "1000 atomic and 50000 fast batches",
        "Maximum open batches of each kind per node.",
    ),
    Key::optional(
        "max_batch_size",
        COUNT,
        at!(StreamsOptions, limits.max_batch_size),
        "1000 messages",
        "Maximum messages in an atomic batch.",
    ),
    Key::optional(
        "max_batch_timeout",
        Kind::Duration { min: 1, max: HOUR_MS },
        at!(StreamsOptions, limits.max_batch_timeout_ms),
        "10 seconds",
        "Time without a message after which an open batch is abandoned.",
    ),
    Key::value(
        "others_enabled",
        Kind::Switch,
        at!(StreamsOptions, others_enabled),
        "Enable streams, without per-account limits, for accounts not listed in streams.accounts.",
    ),
    Key::tree(
        "accounts",
        &Records {
            keys: ACCOUNT,
            get: |streams: &StreamsOptions| streams.accounts.clone(),
            push: push_account,
            fresh: Default::default,
        },
        "Per-account storage limits.",
    ),
];

static ACCOUNT: &[Key<AccountStreams>] = &[
    Key::value(
        "name",
        Kind::Text(WORD),
        at!(AccountStreams, name),
        "Name of the account. Required.",
    ),
    Key::value(
        "enabled",
        Kind::Switch,
        at!(AccountStreams, enabled),
        "Enable streams for the account.",
    ),
    Key::optional(
        "max_memory",
        BYTES,
        at!(AccountStreams, max_memory_bytes),
        "no limit",
        "Maximum total size of the account's memory streams.",
    ),
    Key::optional(
        "max_store",
        BYTES,
        at!(AccountStreams, max_store_bytes),
        "no limit",
        "Maximum disk storage for the account's streams.",
    ),
    Key::optional(
        "max_streams",
        COUNT,
        at!(AccountStreams, max_streams),
        "no limit",
        "Maximum number of streams.",
    ),
    Key::optional(
        "max_consumers",
        COUNT,
        at!(AccountStreams, max_consumers),
        "no limit",
        "Maximum consumers per stream.",
    ),
    Key::optional(
        "max_ack_pending",
        COUNT,
        at!(AccountStreams, max_ack_pending),
        "no limit",
        "Maximum unacknowledged messages per consumer.",
    ),
    Key::optional(
        "max_memory_stream",
        BYTES,
        at!(AccountStreams, max_memory_stream_bytes),
        "no limit",
        "Largest max_bytes of a memory stream.",
    ),
    Key::optional(
        "max_store_stream",
        BYTES,
        at!(AccountStreams, max_store_stream_bytes),
        "no limit",
        "Largest max_bytes of a stream on disk.",
    ),
    Key::value(
        "max_bytes_required",
        Kind::Switch,
        at!(AccountStreams, max_bytes_required),
        "Require every stream to set max_bytes.",
    ),
];

const BYTES: Kind = Kind::Size {
    min: 0,
    max: MAX_BYTES,
};
const COUNT: Kind = Kind::Count {
    min: 0,
    max: MAX_COUNT,
};

fn push_account(streams: &mut StreamsOptions, account: AccountStreams) -> Result<(), KeyError> {
    let name = &account.name;
    if name.is_empty() {
        return Err((
            "name",
            "missing; allowed: a name from auth.accounts, or $G".to_owned(),
        ));
    }
    if streams.accounts.iter().any(|other| other.name == *name) {
        return Err((
            "name",
            format!("{name:?} is already listed; allowed: one entry per account"),
        ));
    }
    streams.accounts.push(account);
    Ok(())
}
