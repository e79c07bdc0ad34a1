//! The claims of a callout request, as nats-server writes them.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use mainstem_auth::{Credentials, Delegation, TlsDetails, is_jwt};
use nats_jwt::{Body, KeyKind, User};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Characters in a line of a PEM block.
const PEM_LINE_CHARS: usize = 64;

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Request {
    pub(super) server_id: Value,
    /// A one-time key that the answer must repeat, which prevents replaying another login's answer.
    pub(super) user_nkey: String,
    client_info: Value,
    connect_opts: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_tls: Option<Value>,
}

impl Body for Request {
    const TYPE: &'static str = "authorization_request";
    const ISSUERS: &'static [KeyKind] = &[KeyKind::Server];
}

impl Request {
    /// Builds the client's part of a callout request. The caller adds `server_id` and `user_nkey`.
    pub(super) fn describe(delegation: &Delegation, presented: &Credentials<'_>) -> Self {
        let client = &presented.client;
        let token = match presented.token {
            "" if presented.password_may_be_token => presented.password,
            token => token,
        };
        let (user, jwt, claims) = match delegation {
            Delegation::Configured { implied_user, .. } => {
                let implied = implied_user.as_deref().filter(|name| *name != presented.nkey);
                let is_user_jwt =
                    presented.password_may_be_token && nats_jwt::decode::<User>(presented.password).is_ok();
                let jwt = if is_user_jwt {
                    presented.password
                } else {
                    presented.jwt
                };
                (implied.unwrap_or(presented.user), jwt, None)
            }
            Delegation::Account { user, jwt, .. } => (presented.user, jwt.as_str(), Some(user)),
        };
        // The first non-empty name becomes `client_info.user`. A token is never shown there.
        let names = [
            presented.nkey,
            user,
            claims.map_or("", |claims| claims.subject.as_str()),
            if token.is_empty() { "" } else { "[REDACTED]" },
        ];
        let nonce = str::from_utf8(presented.nonce).ok();
        let is_leaf = presented.connection_type.starts_with("LEAFNODE");
        let client_info = without_empty(json!({
            "host": presented.address.map(|address| address.to_canonical().to_string()),
            "id": Some(client.id).filter(|id| *id != 0),
            "user": names.into_iter().find(|name| !name.is_empty()),
            "name": client.name,
            "tags": claims.map(|claims| &claims.nats.tags),
            "name_tag": claims.map(|claims| &claims.name),
            "kind": if is_leaf { "Leafnode" } else { "Client" },
            "type": (!is_leaf).then(|| client_type(presented.connection_type)),
            "mqtt_id": client.mqtt_id,
            "nonce": if client.signature.is_empty() { None } else { nonce },
        }));
        let connect_opts = without_empty(json!({
            "jwt": jwt,
            "nkey": presented.nkey,
            "sig": client.signature,
            "auth_token": token,
            "user": user,
            "pass": presented.password,
            "name": client.name,
            "lang": client.lang,
            "version": client.version,
            "protocol": client.protocol,
        }));
        Self {
            client_info,
            connect_opts,
            client_tls: client.tls.map(describe_tls),
            ..Self::default()
        }
    }

    /// The user name that the client presented, used if the service's answer names no user. Empty if the client sent both an
    /// NKey and a user name, because the service may have verified only one of them.
    pub(super) fn presented_name(&self, delegation: &Delegation) -> &str {
        let [nkey, user] = ["nkey", "user"].map(|field| self.connect_opts[field].as_str());
        // Some clients send the key of the sentinel JWT. All callout users share that key, so it identifies nobody.
        let is_sentinel =
            |key: &str| matches!(delegation, Delegation::Account { user, .. } if user.subject == key);
        let name = nkey.filter(|key| !is_sentinel(key)).xor(user);
        name.filter(|name| !is_jwt(name)).unwrap_or_default()
    }

    /// Serializes everything that the request says about the client, for use as a cache key.
    pub(super) fn client_text(&self) -> String {
        json!([self.client_info, self.connect_opts, self.client_tls]).to_string()
    }
}

/// Maps an entry of `allowed_connection_types` to nats-server's client type, or to our protocol's or API's name.
fn client_type(connection_type: &str) -> String {
    match connection_type {
        "STANDARD" => "nats".to_owned(),
        other => other.trim_end_matches("_WS").to_ascii_lowercase(),
    }
}

fn describe_tls(tls: TlsDetails<'_>) -> Value {
    let chain: Vec<_> = tls.chain.iter().map(|der| pem(der)).collect();
    let chains = (!chain.is_empty()).then_some([chain]);
    without_empty(json!({"version": tls.version, "cipher": tls.cipher, "verified_chains": chains}))
}

fn pem(der: &[u8]) -> String {
    let lines = der.chunks(PEM_LINE_CHARS / 4 * 3);
    let body: String = lines.map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{body}-----END CERTIFICATE-----\n")
}

/// Removes the fields that Go's `omitempty` would.
pub(super) fn without_empty(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null() && *value != json!("") && *value != json!([]));
    }
    object
}
