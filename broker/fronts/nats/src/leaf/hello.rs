//! The JSON of INFO and CONNECT on a link.

use mainstem_core::config::SubjectPermission;
use serde::{Deserialize, Serialize};

use super::domains::Conflict;
use super::end::End;
use crate::error::CloseReason;
use crate::monitor::is_default;

/// The protocol version to announce. It is below the version at which nats-server expects support for message tracing.
pub(super) const PROTOCOL: i64 = 1;

/// The INFO that the accepting server sends: first as a greeting, then in answer to CONNECT, and when its addresses change.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Info {
    pub server_id: String,
    pub server_name: String,
    pub version: String,
    pub proto: i64,
    pub go: String,
    pub headers: bool,
    pub auth_required: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub tls_required: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub tls_verify: bool,
    pub max_payload: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub jetstream: bool,
    pub client_id: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub nonce: String,
    #[serde(skip_serializing_if = "is_default")]
    pub domain: String,
    pub info_on_connect: bool,
    /// Whether this INFO is the answer to CONNECT.
    #[serde(skip_serializing_if = "is_default")]
    pub connect_info: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub remote_account: String,
    #[serde(skip_serializing_if = "is_default")]
    pub acc_is_sys: bool,
    /// The subjects that the dialing server may receive (`import`) and send (`export`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub import: Option<Permission>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub export: Option<Permission>,
    /// The hub's leaf addresses. The field's presence, even if it is empty, distinguishes a leaf port from a client port.
    pub leafnode_urls: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ws_connect_urls: Option<Vec<String>>,
    /// A change of the leaf's domain conflict. Only Mainstem sends and reads this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain_conflict: Option<Conflict>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Permission {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deny: Option<Vec<String>>,
}

/// The CONNECT that the dialing server sends. It has no `Debug`, because it holds secrets.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Connect {
    #[serde(flatten)]
    pub login: LoginFields,
    pub server_id: String,
    pub name: String,
    pub version: String,
    pub protocol: i64,
    pub cluster: String,
    #[serde(skip_serializing_if = "is_default")]
    pub domain: String,
    pub headers: bool,
    pub jetstream: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub is_hub: bool,
    /// The subjects that the dialing server does not want to receive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deny_pub: Option<Vec<String>>,
    pub remote_account: String,
    /// The dialing server's payload limit. Mainstem sends this field, but nats-server does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_payload: Option<usize>,
    /// The client library's language. Only clients send this field, so it reveals a client on the leaf port.
    #[serde(skip_serializing)]
    pub lang: String,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct LoginFields {
    #[serde(skip_serializing_if = "is_default")]
    pub user: String,
    #[serde(skip_serializing_if = "is_default")]
    pub pass: String,
    #[serde(skip_serializing_if = "is_default")]
    pub auth_token: String,
    #[serde(skip_serializing_if = "is_default")]
    pub nkey: String,
    #[serde(skip_serializing_if = "is_default")]
    pub jwt: String,
    #[serde(skip_serializing_if = "is_default")]
    pub sig: String,
}

/// # Errors
/// The JSON is not a valid `T`. The error does not quote the input, which may hold a password.
pub(super) fn decode<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, End> {
    mainstem_text::json::from_slice(json)
        .map_err(|error| CloseReason::BadJson(format!("invalid JSON at column {}", error.column())).into())
}

impl Info {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        // Strings and numbers always serialize.
        wire_nats::encode::info(out, &serde_json::to_vec(self).unwrap_or_default());
    }

    pub(super) fn is_mainstem(&self) -> bool {
        self.go.starts_with("rust-mainstem")
    }

    pub(super) fn payload_limit(&self) -> Option<usize> {
        usize::try_from(self.max_payload).ok().filter(|limit| *limit > 0)
    }
}

impl Connect {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        wire_nats::leaf::encode::connect(out, &serde_json::to_vec(self).unwrap_or_default());
    }
}

impl Permission {
    /// Converts subject permissions to their form in INFO. Returns `None` if everything is allowed.
    pub(super) fn of(rules: &SubjectPermission) -> Option<Self> {
        (!is_default(rules)).then(|| Self {
            allow: rules.allow.clone(),
            deny: (!rules.deny.is_empty()).then(|| rules.deny.clone()),
        })
    }

    /// Combines the permissions that the peer sent with a local deny list.
    pub(super) fn merge(permission: Option<&Self>, deny: &[String]) -> SubjectPermission {
        let permission = permission.cloned().unwrap_or_default();
        SubjectPermission {
            allow: permission.allow,
            deny: [&permission.deny.unwrap_or_default(), deny].concat(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_do_not_quote_credentials() {
        for bad in [r#"{"pass":424242}"#, r#""424242""#, r#"{"headers":"424242"}"#] {
            let error = decode::<Connect>(bad.as_bytes()).err().map(|end| end.to_string());
            assert!(error.is_some_and(|error| !error.contains("424242")), "{bad}");
        }
    }
}
