use std::io;

/// A failure to start the monitoring server.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The address is in use, not local, or invalid.
    #[error("cannot listen for monitoring on {address}: {source}")]
    Bind { address: String, source: io::Error },
    /// TLS is enabled, but no certificate was supplied.
    #[error("monitoring over TLS needs a certificate")]
    NoCertificate,
}
