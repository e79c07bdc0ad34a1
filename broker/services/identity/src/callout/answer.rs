//! Verifies a callout service's answer.

use mainstem_core::auth::{Delegation, unix_now};
use nats_jwt::{Body, Claims, KeyKind, User};
use nkeys::XKey;
use serde::{Deserialize, Serialize};

/// Maximum characters of a service's error in the log.
const MAX_LOGGED_ERROR_CHARS: usize = 256;

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Response {
    jwt: String,
    error: String,
}

impl Body for Response {
    const TYPE: &'static str = "authorization_response";
    const ISSUERS: &'static [KeyKind] = &[KeyKind::Account];
}

pub(super) enum Answer {
    Admit(Box<Claims<User>>),
    Refuse(String),
    /// The message is not an authentic answer to this request, so the login keeps waiting.
    Ignore(String),
}

/// The keys and IDs against which the answer to one callout request is verified.
pub(super) struct Expected<'a> {
    pub(super) delegation: &'a Delegation,
    pub(super) server_id: &'a str,
    pub(super) user_nkey: &'a str,
    /// This node's curve key and the service's, if the request was encrypted.
    pub(super) curve_keys: Option<(&'a XKey, &'a XKey)>,
}

impl Expected<'_> {
    pub(super) fn read(&self, payload: &[u8]) -> Answer {
        // Services refuse with an empty message, as nats-server allows.
        if payload.is_empty() {
            return Answer::Refuse("the service gave no reason".to_owned());
        }
        match self.authenticate(payload) {
            Ok(response) => self.user(&response).map_or_else(Answer::Refuse, Answer::Admit),
            Err(reason) => Answer::Ignore(reason),
        }
    }

    fn authenticate(&self, payload: &[u8]) -> Result<Response, String> {
        let opened = match self.curve_keys {
            Some((own, service)) if !payload.starts_with(b"eyJ") => {
                Some(own.open(payload, service).map_err(|_| "it cannot be decrypted")?)
            }
            _ => None,
        };
        let text = String::from_utf8_lossy(opened.as_deref().unwrap_or(payload));
        let claims = nats_jwt::decode::<Response>(&text).map_err(|error| error.to_string())?;
        let is_by_service = match self.delegation {
            Delegation::Configured { config, .. } => claims.issuer == config.issuer,
            Delegation::Account { account, .. } => account.is_signer(&claims.issuer),
        };
        // Only the service can encrypt an answer that decrypts, so an encrypted answer needs no trusted signer.
        if !is_by_service && opened.is_none() {
            return Err(format!("it is signed by the unknown key {}", claims.issuer));
        }
        if claims.subject != self.user_nkey || claims.audience != self.server_id {
            return Err("it is for another login or server".to_owned());
        }
        claims.check_time(unix_now()).map_err(|error| error.to_string())?;
        Ok(claims.nats)
    }

    fn user(&self, response: &Response) -> Result<Box<Claims<User>>, String> {
        if !response.error.is_empty() {
            let error: String = response.error.chars().take(MAX_LOGGED_ERROR_CHARS).collect();
            return Err(format!("the service returned an error: {error}"));
        }
        let user = nats_jwt::decode::<User>(&response.jwt)
            .map_err(|error| format!("invalid user JWT in the answer: {error}"))?;
        if user.subject != self.user_nkey {
            return Err("the answer's user JWT is for another login".to_owned());
        }
        match self.delegation {
            Delegation::Configured { .. } if !user.nats.issuer_account.is_empty() => {
                Err("issuer_account is allowed only in operator mode".to_owned())
            }
            Delegation::Configured { config, .. } if user.issuer != config.issuer => Err(format!(
                "the user JWT is signed by the unknown key {}",
                user.issuer
            )),
            Delegation::Configured { .. } => Ok(Box::new(user)),
            Delegation::Account { account, .. } => {
                let target = user.account();
                let mut allowed = account.nats.authorization.allowed_accounts.iter();
                if target == account.subject || allowed.any(|key| key == "*" || key == target) {
                    Ok(Box::new(user))
                } else {
                    Err(format!("account {target} is not in allowed_accounts"))
                }
            }
        }
    }
}
