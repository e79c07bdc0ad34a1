//! Diagnoses failed connections to peers, in messages meant for operators.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter::successors;

/// The reason that no usable peer was found at an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerConnectError {
    #[error("invalid address")]
    Address,
    #[error("cannot resolve host name: {0}")]
    Dns(String),
    #[error("connection refused")]
    Refused,
    #[error("connection timed out: the host is down or blocked by a firewall")]
    TimedOut,
    #[error("{0}")]
    Network(String),
    #[error("address is a NATS client port, not a cluster port (`cluster.listen`)")]
    ClientPort,
    #[error("peer is a nats-server, which cannot form a cluster with this node")]
    NatsServer,
    #[error("address is an HTTP port, not a cluster port (`cluster.listen`)")]
    Http,
    #[error("peer requires TLS, but this node does not use it (`cluster.tls`)")]
    PeerRequiresTls,
    #[error("peer does not use TLS, but this node requires it (`cluster.tls`)")]
    PeerLacksTls,
    #[error("peer certificate rejected: {0}")]
    Certificate(String),
    #[error("peer rejected this node's certificate: {0}")]
    OwnCertificate(String),
    #[error("TLS error: {0}")]
    Tls(String),
    #[error(
        "peer closed the connection immediately: not a cluster port, or TLS is enabled on only one side \
         (`cluster.tls`)"
    )]
    Closed,
    #[error(
        "authentication failed: this node's credentials are wrong or missing (`authorization` in the \
         `cluster` block)"
    )]
    Login,
    #[error("authentication failed: this node's `cluster.secret` is missing, or differs from the peer's")]
    Secret,
    #[error("authentication failed: the peer has no `cluster.secret`, but this node requires it")]
    PeerLacksSecret,
    /// The nodes have different cluster IDs, as either of them has explained.
    #[error("{0}")]
    OtherCluster(String),
    #[error("node {name:?} belongs to cluster {theirs:?}, but this node belongs to {ours:?}")]
    Cluster {
        name: String,
        theirs: String,
        ours: String,
    },
}

/// Prefixes of rustls error messages. Its error kinds do not survive the intermediate layers, so the text is matched.
const CERTIFICATE_PREFIX: &str = "invalid peer certificate: ";
const ALERT_PREFIX: &str = "received fatal alert: ";
const UNKNOWN_CA: &str = "UnknownCA";
/// Fragments of hyper's and h2's messages for a closed connection.
const CLOSED_MESSAGES: [&str; 2] = ["closed", "broken pipe"];
/// Hyper's message for a failed name lookup.
const DNS_ERROR: &str = "dns error";

impl PeerConnectError {
    /// Diagnoses a failure from its error and the first bytes that the other side sent.
    pub fn diagnose(error: &(dyn Error + 'static), first: &[u8], has_tls: bool) -> PeerConnectError {
        from_first_bytes(first, has_tls).unwrap_or_else(|| from_error_chain(error, first.is_empty()))
    }
}

/// Recognizes the other side's protocol by its first bytes.
fn from_first_bytes(first: &[u8], has_tls: bool) -> Option<PeerConnectError> {
    const TLS_ALERT: u8 = 21;
    match first {
        // Only the `INFO` sent to clients has a client ID.
        [b'I', b'N', b'F', b'O', b' ', info @ ..] if contains(info, b"\"client_id\"") => {
            Some(PeerConnectError::ClientPort)
        }
        [b'I', b'N', b'F', b'O', b' ', ..] => Some(PeerConnectError::NatsServer),
        [b'H', b'T', b'T', b'P', b'/', ..] => Some(PeerConnectError::Http),
        [TLS_ALERT, ..] if !has_tls => Some(PeerConnectError::PeerRequiresTls),
        // An HTTP/2 frame starts with its length, whose first byte is zero.
        [0, ..] if has_tls => Some(PeerConnectError::PeerLacksTls),
        _ => None,
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn from_error_chain(error: &(dyn Error + 'static), received_nothing: bool) -> PeerConnectError {
    let mut last = error.to_string();
    let mut is_dns_error = false;
    for error in successors(Some(error), |error| (*error).source()) {
        last = error.to_string();
        is_dns_error |= last == DNS_ERROR;
        if let Some(reason) = last.strip_prefix(CERTIFICATE_PREFIX) {
            return PeerConnectError::Certificate(explain_certificate_error(reason));
        }
        if let Some(reason) = last.strip_prefix(ALERT_PREFIX) {
            let is_of_certificate = reason.contains("Certificate") || reason == UNKNOWN_CA;
            let variant = if is_of_certificate {
                PeerConnectError::OwnCertificate
            } else {
                PeerConnectError::Tls
            };
            return variant(explain_certificate_error(reason));
        }
        let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
        match kind.filter(|_| !is_dns_error) {
            Some(ErrorKind::ConnectionRefused) => return PeerConnectError::Refused,
            Some(ErrorKind::TimedOut) => return PeerConnectError::TimedOut,
            Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
                if received_nothing =>
            {
                return PeerConnectError::Closed;
            }
            _ => {}
        }
    }
    if is_dns_error {
        PeerConnectError::Dns(last)
    } else if received_nothing && CLOSED_MESSAGES.iter().any(|ended| last.contains(ended)) {
        PeerConnectError::Closed
    } else {
        PeerConnectError::Network(last)
    }
}

/// Rewrites the most common certificate errors in plain language.
fn explain_certificate_error(reason: &str) -> String {
    match reason {
        "UnknownIssuer" | UNKNOWN_CA => "not signed by a CA in `ca_file`",
        "CertificateExpired" => "certificate has expired",
        "UnsupportedCertificate" => {
            "certificate is not valid for this purpose (client or server authentication)"
        }
        reason => reason,
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_protocols_are_recognized_by_their_first_bytes() {
        let client = b"INFO {\"server_id\":\"NA\",\"client_id\":5}\r\n";
        let table: [(&[u8], bool, Option<PeerConnectError>); 9] = [
            (client, false, Some(PeerConnectError::ClientPort)),
            (client, true, Some(PeerConnectError::ClientPort)),
            (
                b"INFO {\"server_id\":\"NA\"}\r\n",
                false,
                Some(PeerConnectError::NatsServer),
            ),
            (b"HTTP/1.1 400 Bad Request", false, Some(PeerConnectError::Http)),
            (
                &[21, 3, 3, 0, 2, 2, 70],
                false,
                Some(PeerConnectError::PeerRequiresTls),
            ),
            (&[21, 3, 3, 0, 2, 2, 70], true, None),
            (&[0, 0, 18, 4, 0], true, Some(PeerConnectError::PeerLacksTls)),
            (&[0, 0, 18, 4, 0], false, None),
            (b"", false, None),
        ];
        for (first, has_tls, expected) in table {
            assert_eq!(from_first_bytes(first, has_tls), expected, "{first:?} {has_tls}");
        }
    }

    #[test]
    fn nested_errors_are_diagnosed() {
        let table = [
            (
                io::Error::from(ErrorKind::ConnectionRefused),
                PeerConnectError::Refused,
            ),
            (io::Error::from(ErrorKind::TimedOut), PeerConnectError::TimedOut),
            (
                io::Error::from(ErrorKind::ConnectionReset),
                PeerConnectError::Closed,
            ),
            (
                io::Error::other("invalid peer certificate: UnknownIssuer"),
                PeerConnectError::Certificate("not signed by a CA in `ca_file`".into()),
            ),
            (
                io::Error::other("received fatal alert: CertificateExpired"),
                PeerConnectError::OwnCertificate("certificate has expired".into()),
            ),
            (
                io::Error::other("received fatal alert: HandshakeFailure"),
                PeerConnectError::Tls("HandshakeFailure".into()),
            ),
            (
                io::Error::other("no route"),
                PeerConnectError::Network("no route".into()),
            ),
        ];
        for (error, expected) in table {
            let wrapped = io::Error::other(Wrapper(error));
            assert_eq!(PeerConnectError::diagnose(&wrapped, b"", true), expected);
        }
    }

    #[derive(Debug, thiserror::Error)]
    #[error("it did not work")]
    struct Wrapper(#[source] io::Error);
}
