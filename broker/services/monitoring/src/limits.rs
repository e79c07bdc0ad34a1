//! Limits of the monitoring server. They apply to each listener separately.

use std::time::Duration;

use rustix::process::{Resource, getrlimit};

/// Maximum number of concurrent connections, if the open file limit allows. Further ones wait in the listen backlog.
pub const MAX_CONNECTIONS: usize = 128;

/// Divides the open file limit to give one listener's share of file descriptors.
const OPEN_FILES_DIVISOR: u64 = 32;

/// Returns the connection limit, scaled so that monitoring cannot exhaust the broker's file descriptors.
pub(crate) fn max_connections() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let share = usize::try_from(files / OPEN_FILES_DIVISOR).unwrap_or(MAX_CONNECTIONS);
    share.clamp(2, MAX_CONNECTIONS)
}

/// Maximum number of concurrent requests, counted until the last byte of the response is handed to the socket. Further requests
/// wait up to [`REQUEST_TIMEOUT`], and then get 503.
pub const MAX_REQUESTS: usize = 16;

/// Maximum size of the request line and headers. Bodies are not read.
pub const MAX_HEAD_BYTES: usize = 16 * 1024;

/// Time limit for receiving a request head, counted from the previous response.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for an endpoint's handler and, separately, for waiting for a request slot.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for a metric source, after which the scrape omits it. Prometheus gives up after 10 s by default.
pub const SOURCE_TIMEOUT: Duration = Duration::from_secs(8);

/// Age at which a connection is closed, after any response in progress.
pub const MAX_CONNECTION_AGE: Duration = Duration::from_secs(60);

/// Time allowed for the response in progress when a connection is closing.
pub const LINGER: Duration = Duration::from_secs(10);

/// Size of the chunks in which a response body is written.
pub const CHUNK_BYTES: usize = 64 * 1024;

/// Maximum number of samples in one scrape. Further samples are omitted and counted.
pub const MAX_SAMPLES: usize = 100_000;
