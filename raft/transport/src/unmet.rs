//! Diagnoses failed connections to peers, in messages meant for operators.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter::successors;

/// The reason that no usable peer was found at an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MeetError {
    #[error("invalid address")]
    Address,
    #[error("cannot resolve host name: {0}")]
    Name(String),
    #[error("connection refused")]
    Refused,
    #[error("connection timed out: the host is down or blocked by a firewall")]
    Silent,
    #[error("{0}")]
    Network(String),
    #[error("address is a NATS client port, not a cluster port (`cluster.listen`)")]
    ClientPort,
    #[error("peer is a nats-server, which cannot form a cluster with this node")]
    NatsServer,
    #[error("address is an HTTP port, not a cluster port (`cluster.listen`)")]
    Http,
    #[error("peer requires TLS, but this node does not use it (`cluster.tls`)")]
    WantsTls,
    #[error("peer does not use TLS, but this node requires it (`cluster.tls`)")]
    NoTls,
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
    #[error("node {name:?} belongs to cluster {theirs:?}, but this node belongs to {ours:?}")]
    Cluster {
        name: String,
        theirs: String,
        ours: String,
    },
}

/// Prefixes of rustls error messages. Its error kinds do not survive the intermediate layers, so the text is matched.
const CERTIFICATE: &str = "invalid peer certificate: ";
const ALERT: &str = "received fatal alert: ";
const UNKNOWN_CA: &str = "UnknownCA";
/// Fragments of hyper's and h2's messages for a closed connection.
const ENDED: [&str; 2] = ["closed", "broken pipe"];
/// Hyper's message for a failed name lookup.
const NAME: &str = "dns error";

impl MeetError {
    /// Diagnoses a failure from its error and the first bytes that the other side sent.
    pub fn of(error: &(dyn Error + 'static), first: &[u8], has_tls: bool) -> MeetError {
        of_bytes(first, has_tls).unwrap_or_else(|| of_error(error, first.is_empty()))
    }
}

/// Recognizes the other side's protocol by its first bytes.
fn of_bytes(first: &[u8], has_tls: bool) -> Option<MeetError> {
    const TLS_ALERT: u8 = 21;
    match first {
        // Only the `INFO` sent to clients has a client ID.
        [b'I', b'N', b'F', b'O', b' ', info @ ..] if contains(info, b"\"client_id\"") => {
            Some(MeetError::ClientPort)
        }
        [b'I', b'N', b'F', b'O', b' ', ..] => Some(MeetError::NatsServer),
        [b'H', b'T', b'T', b'P', b'/', ..] => Some(MeetError::Http),
        [TLS_ALERT, ..] if !has_tls => Some(MeetError::WantsTls),
        // An HTTP/2 frame starts with its length, whose first byte is zero.
        [0, ..] if has_tls => Some(MeetError::NoTls),
        _ => None,
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn of_error(error: &(dyn Error + 'static), is_silent: bool) -> MeetError {
    let mut last = error.to_string();
    let mut is_name = false;
    for error in successors(Some(error), |error| (*error).source()) {
        last = error.to_string();
        is_name |= last == NAME;
        if let Some(why) = last.strip_prefix(CERTIFICATE) {
            return MeetError::Certificate(plain(why));
        }
        if let Some(why) = last.strip_prefix(ALERT) {
            let is_of_certificate = why.contains("Certificate") || why == UNKNOWN_CA;
            let of = if is_of_certificate {
                MeetError::OwnCertificate
            } else {
                MeetError::Tls
            };
            return of(plain(why));
        }
        let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
        match kind.filter(|_| !is_name) {
            Some(ErrorKind::ConnectionRefused) => return MeetError::Refused,
            Some(ErrorKind::TimedOut) => return MeetError::Silent,
            Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
                if is_silent =>
            {
                return MeetError::Closed;
            }
            _ => {}
        }
    }
    match is_name {
        true => MeetError::Name(last),
        false if is_silent && ENDED.iter().any(|ended| last.contains(ended)) => MeetError::Closed,
        false => MeetError::Network(last),
    }
}

/// Rewrites the most common certificate errors in plain language.
fn plain(why: &str) -> String {
    match why {
        "UnknownIssuer" | UNKNOWN_CA => "not signed by a CA in `ca_file`",
        "CertificateExpired" => "certificate has expired",
        "UnsupportedCertificate" => {
            "certificate is not valid for this purpose (client or server authentication)"
        }
        why => why,
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_says_something_else_is_known_by_that() {
        let client = b"INFO {\"server_id\":\"NA\",\"client_id\":5}\r\n";
        let table: [(&[u8], bool, Option<MeetError>); 9] = [
            (client, false, Some(MeetError::ClientPort)),
            (client, true, Some(MeetError::ClientPort)),
            (
                b"INFO {\"server_id\":\"NA\"}\r\n",
                false,
                Some(MeetError::NatsServer),
            ),
            (b"HTTP/1.1 400 Bad Request", false, Some(MeetError::Http)),
            (&[21, 3, 3, 0, 2, 2, 70], false, Some(MeetError::WantsTls)),
            (&[21, 3, 3, 0, 2, 2, 70], true, None),
            (&[0, 0, 18, 4, 0], true, Some(MeetError::NoTls)),
            (&[0, 0, 18, 4, 0], false, None),
            (b"", false, None),
        ];
        for (first, has_tls, expected) in table {
            assert_eq!(of_bytes(first, has_tls), expected, "{first:?} {has_tls}");
        }
    }

    #[test]
    fn errors_below_others_are_found() {
        let table = [
            (io::Error::from(ErrorKind::ConnectionRefused), MeetError::Refused),
            (io::Error::from(ErrorKind::TimedOut), MeetError::Silent),
            (io::Error::from(ErrorKind::ConnectionReset), MeetError::Closed),
            (
                io::Error::other("invalid peer certificate: UnknownIssuer"),
                MeetError::Certificate("not signed by a CA in `ca_file`".into()),
            ),
            (
                io::Error::other("received fatal alert: CertificateExpired"),
                MeetError::OwnCertificate("certificate has expired".into()),
            ),
            (
                io::Error::other("received fatal alert: HandshakeFailure"),
                MeetError::Tls("HandshakeFailure".into()),
            ),
            (
                io::Error::other("no route"),
                MeetError::Network("no route".into()),
            ),
        ];
        for (error, expected) in table {
            let above = io::Error::other(Above(error));
            assert_eq!(MeetError::of(&above, b"", true), expected);
        }
    }

    #[derive(Debug, thiserror::Error)]
    #[error("it did not work")]
    struct Above(#[source] io::Error);
}
