//! The resolver's services in the system account, with nats-server's responses.

use std::sync::atomic::Ordering;

use aws_lc_rs::digest::{SHA256, digest};
use mainstem_auth::unix_now;
use nats_jwt::{Generic, KeyKind};
use serde_json::{Value, json};

use super::error::RequestError;
use super::record::Record;
use super::store::Store;

pub(super) const FILTERS: [&str; 7] = [
    "$SYS.REQ.CLAIMS.UPDATE",
    "$SYS.REQ.CLAIMS.LIST",
    "$SYS.REQ.CLAIMS.DELETE",
    PACK,
    "$SYS.REQ.ACCOUNT.*.CLAIMS.UPDATE",
    "$SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP",
    "$SYS.ACCOUNT.*.CLAIMS.UPDATE",
];
/// The subject that requests all JWTs. Only the requester's node answers, because the response is a series of messages.
pub(super) const PACK: &str = "$SYS.REQ.CLAIMS.PACK";

/// How far a JWT's `iat` may be ahead of this node's clock. A future-dated JWT blocks updates to its account until that time.
const MAX_FUTURE_S: i64 = 24 * 3_600;

pub(super) enum Response {
    /// A JSON response, to which the resolver thread adds the `server` field.
    Json(Value),
    Raw(String),
}

impl Store {
    /// Handles a request on one of the [`FILTERS`].
    pub(super) fn respond(&mut self, subject: &str, body: &[u8], received_ms: u64) -> Vec<Response> {
        let text = String::from_utf8_lossy(body);
        let tokens: Vec<_> = subject.split('.').collect();
        let response = match tokens[..] {
            [_, "REQ", "CLAIMS", "UPDATE"] => self.update(None, text.trim(), received_ms),
            [.., key, "CLAIMS", "UPDATE"] => self.update(Some(key), text.trim(), received_ms),
            [.., key, "CLAIMS", "LOOKUP"] => {
                Response::Raw(self.records.get(key).map_or("", Record::text).to_owned())
            }
            [.., "LIST"] => {
                let keys: Vec<_> = self.jwts().map(|(key, _)| key).collect();
                Response::Json(json!({"data": keys}))
            }
            [.., "DELETE"] => self.delete(text.trim(), received_ms),
            _ => return self.pack(body),
        };
        vec![response]
    }

    fn update(&mut self, expected: Option<&str>, text: &str, received_ms: u64) -> Response {
        const FAILED: &str = "jwt update resulted in error";
        let jwt = match self.access.users().verify_account(text) {
            Ok(jwt) => jwt,
            Err(error) => {
                let claims = nats_jwt::decode::<nats_jwt::Account>(text);
                let key = claims.as_ref().map_or("n/a", |claims| &claims.subject);
                return self.failure(Some(key), FAILED, &error.to_string());
            }
        };
        let key = jwt.subject.clone();
        let outcome = if expected.is_some_and(|expected| expected != key) {
            Err(RequestError::WrongSubject)
        } else {
            check_issue_time(jwt.issued_at).and_then(|()| self.push(&key, Record::of(jwt, received_ms)))
        };
        match outcome {
            Ok(()) => success(Some(&key), "jwt updated"),
            Err(error) => self.failure(Some(expected.unwrap_or(&key)), FAILED, &error.to_string()),
        }
    }

    fn delete(&mut self, text: &str, received_ms: u64) -> Response {
        let claims = nats_jwt::decode::<Generic>(text).map_err(RequestError::Jwt);
        let signer = claims.as_ref().map_or("", |claims| &claims.subject);
        let failed = format!("delete accounts request by {signer} failed");
        let checked = claims.and_then(|claims| Ok((self.keys_to_delete(&claims)?, claims.issued_at)));
        let (keys, issued_at) = match checked {
            Ok(checked) => checked,
            Err(error) => return self.failure(None, &failed, &error.to_string()),
        };
        let tombstone = Record {
            issued_at,
            received_ms,
            jwt: None,
        };
        let mut errors = Vec::new();
        for key in &keys {
            match self.push(key, tombstone.clone()) {
                Ok(()) => self.keep_deletion(key, text),
                Err(error) => errors.push(error.to_string()),
            }
        }
        let deleted = format!("deleted {} accounts", keys.len() - errors.len());
        if errors.is_empty() {
            return success(None, &deleted);
        }
        self.failure(
            None,
            &format!("{deleted}, failed for {}", errors.len()),
            &errors.join("\n"),
        )
    }

    pub(super) fn keys_to_delete(
        &self,
        claims: &nats_jwt::Claims<Generic>,
    ) -> Result<Vec<String>, RequestError> {
        let users = self.access.users();
        if !self.config.allow_delete {
            return Err(RequestError::DeletionDisabled);
        }
        if claims.subject != claims.issuer {
            return Err(RequestError::NotSelfSigned);
        }
        if !users.is_operator_key(&claims.issuer) {
            return Err(RequestError::Untrusted);
        }
        let account = |key: &Value| {
            key.as_str()
                .filter(|key| KeyKind::Account.matches(key))
                .map(str::to_owned)
        };
        let listed = claims.nats.0.get("accounts").and_then(Value::as_array);
        let keys: Option<Vec<_>> = listed.and_then(|keys| keys.iter().map(account).collect());
        let keys = keys.ok_or(RequestError::Malformed)?;
        if keys.iter().any(|key| key == users.system_account()) {
            return Err(RequestError::SystemAccount);
        }
        claims.check_time(unix_now())?;
        check_issue_time(claims.issued_at)?;
        Ok(keys)
    }

    /// The XOR of the hashes of all JWTs, which is the body of a [`PACK`] request.
    pub(super) fn pack_hash(&self) -> [u8; 32] {
        let mut hash = [0; 32];
        for (_, jwt) in self.jwts() {
            let own = digest(&SHA256, jwt.as_bytes());
            hash.iter_mut()
                .zip(own.as_ref())
                .for_each(|(all, own)| *all ^= own);
        }
        hash
    }

    /// Responds with all JWTs, unless `their_hash` shows that the requester has them. An empty message ends the list.
    fn pack(&self, their_hash: &[u8]) -> Vec<Response> {
        if self.pack_hash() == their_hash {
            return vec![Response::Raw(String::new())];
        }
        let lines = self.jwts().map(|(key, jwt)| format!("{key}|{jwt}"));
        lines.chain([String::new()]).map(Response::Raw).collect()
    }

    fn failure(&self, account: Option<&str>, message: &str, error: &str) -> Response {
        let description = format!("{message} - {error}");
        self.counts.refused.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(account, "account resolver: {}", description.escape_debug());
        status("error", account, json!({"code": 500, "description": description}))
    }
}

pub(super) fn check_issue_time(issued_at: i64) -> Result<(), RequestError> {
    if issued_at > unix_now() + MAX_FUTURE_S {
        return Err(RequestError::IssuedInFuture);
    }
    Ok(())
}

fn success(account: Option<&str>, message: &str) -> Response {
    tracing::info!(account, "account resolver: {message}");
    status("data", account, json!({"code": 200, "message": message}))
}

fn status(field: &str, account: Option<&str>, mut status: Value) -> Response {
    if let Some(account) = account {
        status["account"] = account.into();
    }
    Response::Json(json!({field: status}))
}
