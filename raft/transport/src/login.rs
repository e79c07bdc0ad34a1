//! Username and password authentication between nodes. Without TLS the credentials are sent in the clear.

use std::fmt;

use subtle::ConstantTimeEq as _;
use tonic::Request;
use tonic::metadata::{MetadataMap, MetadataValue};

/// The gRPC metadata key of the credentials.
const METADATA_KEY: &str = "login-bin";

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
        let presented = metadata
            .get_bin(METADATA_KEY)
            .and_then(|presented| presented.to_bytes().ok());
        presented.is_some_and(|presented| bool::from(presented.as_ref().ct_eq(&self.bytes())))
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
}
