//! Verifies a callout service's answer.

use mainstem_auth::{Delegation, unix_now};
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
    Refuse(AnswerError),
    /// The message is not an authentic answer to this request, so the login keeps waiting.
    Ignore(AnswerError),
}

/// Why a callout service's answer does not admit the client.
#[derive(Debug, thiserror::Error)]
pub(super) enum AnswerError {
    #[error("the service gave no reason")]
    Empty,
    #[error("it cannot be decrypted")]
    Undecryptable,
    #[error(transparent)]
    InvalidJwt(nats_jwt::Error),
    #[error("it is signed by the unknown key {0}")]
    UnknownSigner(String),
    #[error("it is for another login or server")]
    WrongRequest,
    #[error("the service returned an error: {0}")]
    Service(String),
    #[error("invalid user JWT in the answer: {0}")]
    InvalidUserJwt(nats_jwt::Error),
    #[error("the answer's user JWT is for another login")]
    WrongUser,
    #[error("issuer_account is allowed only in operator mode")]
    UnexpectedIssuerAccount,
    #[error("the user JWT is signed by the unknown key {0}")]
    UnknownUserSigner(String),
    #[error("account {0} is not in allowed_accounts")]
    AccountNotAllowed(String),
}

/// The keys and IDs against which the answer to one callout request is verified.
pub(super) struct Expected<'a> {
    pub(super) delegation: &'a Delegation,
    pub(super) server_id: &'a str,
    pub(super) user_nkey: &'a str,
    pub(super) own_curve_key: &'a XKey,
    /// The callout service's curve key, if the request was encrypted.
    pub(super) service_curve_key: Option<&'a XKey>,
}

impl Expected<'_> {
    pub(super) fn read(&self, payload: &[u8]) -> Answer {
        // A callout service may refuse a login with an empty message, as nats-server allows.
        if payload.is_empty() {
            return Answer::Refuse(AnswerError::Empty);
        }
        match self.authenticate(payload) {
            Ok(response) => self.user(&response).map_or_else(Answer::Refuse, Answer::Admit),
            Err(reason) => Answer::Ignore(reason),
        }
    }

    fn authenticate(&self, payload: &[u8]) -> Result<Response, AnswerError> {
        let opened = match self.service_curve_key {
            Some(service) if !payload.starts_with(b"eyJ") => {
                let opened = self.own_curve_key.open(payload, service);
                Some(opened.map_err(|_| AnswerError::Undecryptable)?)
            }
            _ => None,
        };
        let text = String::from_utf8_lossy(opened.as_deref().unwrap_or(payload));
        let claims = nats_jwt::decode::<Response>(&text).map_err(AnswerError::InvalidJwt)?;
        let is_by_service = match self.delegation {
            Delegation::Configured { config, .. } => claims.issuer == config.issuer,
            Delegation::Account { account, .. } => account.is_signer(&claims.issuer),
        };
        // Only the service can encrypt an answer that decrypts, so an encrypted answer needs no trusted signer.
        if !is_by_service && opened.is_none() {
            return Err(AnswerError::UnknownSigner(claims.issuer));
        }
        if claims.subject != self.user_nkey || claims.audience != self.server_id {
            return Err(AnswerError::WrongRequest);
        }
        claims.check_time(unix_now()).map_err(AnswerError::InvalidJwt)?;
        Ok(claims.nats)
    }

    fn user(&self, response: &Response) -> Result<Box<Claims<User>>, AnswerError> {
        if !response.error.is_empty() {
            let error: String = response.error.chars().take(MAX_LOGGED_ERROR_CHARS).collect();
            return Err(AnswerError::Service(error));
        }
        let user = nats_jwt::decode::<User>(&response.jwt).map_err(AnswerError::InvalidUserJwt)?;
        if user.subject != self.user_nkey {
            return Err(AnswerError::WrongUser);
        }
        match self.delegation {
            Delegation::Configured { .. } if !user.nats.issuer_account.is_empty() => {
                Err(AnswerError::UnexpectedIssuerAccount)
            }
            Delegation::Configured { config, .. } if user.issuer != config.issuer => {
                Err(AnswerError::UnknownUserSigner(user.issuer))
            }
            Delegation::Configured { .. } => Ok(Box::new(user)),
            Delegation::Account { account, .. } => {
                let target = user.account();
                let mut allowed = account.nats.authorization.allowed_accounts.iter();
                if target == account.subject || allowed.any(|key| key == "*" || key == target) {
                    Ok(Box::new(user))
                } else {
                    Err(AnswerError::AccountNotAllowed(target.to_owned()))
                }
            }
        }
    }
}
