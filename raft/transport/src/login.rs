//! Authentication between nodes: nats-server's username and password, which are sent in the clear without TLS, and the shared
//! secret, which is never sent.
//!
//! With a secret, the dialer first asks for the listener's nonce, which is new on each connection. Its next request carries a
//! nonce of its own and an HMAC of both, and the listener's response carries another. A recorded handshake is therefore useless.

use std::fmt;

use aws_lc_rs::hmac;
use subtle::ConstantTimeEq as _;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Status};

/// The gRPC metadata key of the credentials.
const METADATA_KEY: &str = "login-bin";
/// The gRPC metadata key of the sender's nonce.
const NONCE_KEY: &str = "nonce-bin";
/// The gRPC metadata key of the sender's proof that it has the secret.
const PROOF_KEY: &str = "proof-bin";

/// The credentials that a node presents to its peers.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    pub user: String,
    pub password: String,
}

impl fmt::Debug for Login {
    /// Omits the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({:?})", self.user)
    }
}

impl Login {
    /// Joins user and password with a zero byte, which neither can contain because the configuration is text.
    fn bytes(&self) -> Vec<u8> {
        [self.user.as_bytes(), self.password.as_bytes()].join(&0)
    }

    pub(crate) fn attach<T>(&self, request: &mut Request<T>) {
        let value = MetadataValue::from_bytes(&self.bytes());
        request.metadata_mut().insert_bin(METADATA_KEY, value);
    }

    /// Whether the request carries these credentials. Compares in constant time.
    pub(crate) fn matches(&self, metadata: &MetadataMap) -> bool {
        has_value(metadata, METADATA_KEY, &self.bytes())
    }
}

/// Whether `key` has the value `expected`. Compares in constant time.
fn has_value(metadata: &MetadataMap, key: &str, expected: &[u8]) -> bool {
    let presented = metadata
        .get_bin(key)
        .and_then(|presented| presented.to_bytes().ok());
    presented.is_some_and(|presented| bool::from(presented.as_ref().ct_eq(expected)))
}

/// The secret that all nodes of a cluster share.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    /// Omits the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// A random number that is used for one connection.
#[derive(Clone, Copy)]
pub struct Nonce([u8; 32]);

impl Nonce {
    pub fn random() -> Nonce {
        let mut bytes = [0; 32];
        aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts instead of failing to produce random bytes");
        Nonce(bytes)
    }

    pub fn read(metadata: &MetadataMap) -> Option<Nonce> {
        let bytes = metadata.get_bin(NONCE_KEY)?.to_bytes().ok()?;
        bytes.as_ref().try_into().ok().map(Nonce)
    }

    pub fn attach(&self, metadata: &mut MetadataMap) {
        metadata.insert_bin(NONCE_KEY, MetadataValue::from_bytes(&self.0));
    }
}

/// The proofs that the two sides of one connection exchange.
#[derive(Clone, Copy)]
pub struct Proofs {
    dialer_nonce: Nonce,
    dialer: hmac::Tag,
    listener: hmac::Tag,
}

impl Proofs {
    pub fn new(secret: &Secret, dialer_nonce: Nonce, listener_nonce: Nonce) -> Proofs {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.0.as_bytes());
        let sign = |role: &[u8]| hmac::sign(&key, &[role, &dialer_nonce.0, &listener_nonce.0].concat());
        Proofs {
            dialer_nonce,
            dialer: sign(b"mainstem dialer"),
            listener: sign(b"mainstem listener"),
        }
    }

    pub fn attach_to_request(&self, metadata: &mut MetadataMap) {
        self.dialer_nonce.attach(metadata);
        metadata.insert_bin(PROOF_KEY, MetadataValue::from_bytes(self.dialer.as_ref()));
    }

    pub fn attach_to_response(&self, metadata: &mut MetadataMap) {
        metadata.insert_bin(PROOF_KEY, MetadataValue::from_bytes(self.listener.as_ref()));
    }

    /// Whether a response proves that the listener has the secret.
    pub fn match_response(&self, metadata: &MetadataMap) -> bool {
        has_value(metadata, PROOF_KEY, self.listener.as_ref())
    }
}

/// What a request shows of the secret.
pub enum Presented {
    Nothing,
    /// The dialer asks for the listener's nonce, which is in this response.
    Challenge(Status),
    Wrong,
    Proven(Box<Proofs>),
}

impl Secret {
    /// Examines a request that arrived on the connection with `listener_nonce`.
    pub(crate) fn examine(&self, metadata: &MetadataMap, listener_nonce: Nonce) -> Presented {
        let Some(dialer_nonce) = Nonce::read(metadata) else {
            return Presented::Nothing;
        };
        if !metadata.contains_key(PROOF_KEY) {
            let mut challenge = Status::unauthenticated("prove the cluster's secret");
            listener_nonce.attach(challenge.metadata_mut());
            return Presented::Challenge(challenge);
        }
        let proofs = Proofs::new(self, dialer_nonce, listener_nonce);
        if has_value(metadata, PROOF_KEY, proofs.dialer.as_ref()) {
            Presented::Proven(Box::new(proofs))
        } else {
            Presented::Wrong
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_identical_credentials_match() {
        let login = |user: &str, password: &str| Login {
            user: user.to_owned(),
            password: password.to_owned(),
        };
        let own = login("ruser", "T0pS3cr3t");
        let table = [
            (Some(own.clone()), true),
            (Some(login("ruser", "T0pS3cr3")), false),
            (Some(login("ruse", "rT0pS3cr3t")), false),
            (Some(Login::default()), false),
            (None, false),
        ];
        for (shown, expected) in table {
            let mut request = Request::new(());
            if let Some(shown) = &shown {
                shown.attach(&mut request);
            }
            assert_eq!(own.matches(request.metadata()), expected, "{shown:?}");
        }
        assert!(!format!("{own:?}").contains("T0p"));
    }

    #[test]
    fn a_proof_holds_for_one_secret_connection_and_direction() {
        let secret = Secret("a secret of the cluster".to_owned());
        let listener_nonce = Nonce::random();
        let proofs = Proofs::new(&secret, Nonce::random(), listener_nonce);
        let mut request = MetadataMap::new();
        assert!(matches!(
            secret.examine(&request, listener_nonce),
            Presented::Nothing
        ));
        proofs.attach_to_request(&mut request);
        let Presented::Proven(at_listener) = secret.examine(&request, listener_nonce) else {
            panic!("the proof was refused");
        };
        let mut response = MetadataMap::new();
        at_listener.attach_to_response(&mut response);
        assert!(proofs.match_response(&response));

        assert!(!proofs.match_response(&request), "reflected");
        assert!(
            matches!(secret.examine(&request, Nonce::random()), Presented::Wrong),
            "replayed"
        );
        let other = Secret("another secret".to_owned());
        assert!(matches!(
            other.examine(&request, listener_nonce),
            Presented::Wrong
        ));
        assert_eq!(format!("{secret:?}"), "Secret");
    }
}
