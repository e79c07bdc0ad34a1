//! Single sign-on: the browser's side of the authorization code flow.
//!
//! Nodes keep no state for a sign-on attempt. It is stored in a cookie, from which any node derives the state, the nonce and
//! the PKCE verifier.

use axum::Extension;
use axum::extract::Query;
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, Uri};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use front_common::events::REFUSED;
use front_http_common::{Api, PublicRequest, cookie};
use mainstem_auth::{AuditEntry, Outcome};
use mainstem_core::auth::Principal;
use mainstem_core::config::IssuerConfig;
use mainstem_identity::AuthorizationRequest;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::{audit_entry, digest, open_session, session_cookie, watch_login};
use crate::http::{Admin, Json, Routes};
use crate::{Error, Kind, Result, Service};

const CALLBACK_PATH: &str = "/api/v1/sso/callback";
/// The console's URL, relative to the OAuth callback. The callback never redirects the browser anywhere else.
const PAGE: &str = "../../../";
/// The prefix of the sign-on cookie's name. The OAuth state follows it, so that several tabs can sign on at once.
const COOKIE_PREFIX: &str = "mainstem_sso_";
/// The time that a user has to log in at the provider.
const ATTEMPT_SECONDS: u64 = 600;
/// Maximum length of the redirect URI. The URI is stored in a cookie, which browsers limit to 4 KiB.
const MAX_REDIRECT_URI_BYTES: usize = 1024;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_sign_on_issuers))
        .routes(routes!(start_sign_on))
        .routes(routes!(finish_sign_on))
}

#[derive(Serialize, ToSchema)]
struct SignOnIssuers {
    issuers: Vec<String>,
}

#[derive(Deserialize, Serialize, ToSchema)]
struct SignOn {
    issuer: String,
    /// The callback's public URL. The browser supplies it because a proxy may hide it from the broker. The provider validates
    /// it.
    redirect_uri: String,
}

#[derive(Serialize, ToSchema)]
struct SignOnStarted {
    /// The provider's login page.
    url: String,
}

#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
struct Callback {
    state: String,
    code: String,
    error: Option<String>,
    iss: Option<String>,
}

/// The state of one single sign-on attempt, derived from its cookie.
struct Attempt {
    sign_on: SignOn,
    /// The cookie's value. It includes a random secret, so nobody can make up a cookie for another attempt's state or nonce.
    value: String,
    state: String,
    nonce: String,
    code_verifier: String,
    /// The cookie's attributes: `Path` is the API's public path, and `Secure` is set for HTTPS.
    cookie_scope: String,
}

/// A failed sign-on. The console receives only `code` and maps it to a fixed message, so that a crafted link cannot inject
/// text.
struct Refusal {
    code: &'static str,
    reason: String,
}

impl Refusal {
    fn new(code: &'static str, reason: impl ToString) -> Self {
        Self {
            code,
            reason: reason.to_string(),
        }
    }
}

impl Attempt {
    fn new(sign_on: &SignOn) -> Option<Self> {
        let encoded = BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(sign_on).ok()?);
        let secret = BASE64_URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        Self::parse(&format!("{encoded}.{secret}"))
    }

    fn parse(value: &str) -> Option<Self> {
        let (encoded, _) = value.split_once('.')?;
        let sign_on: SignOn = serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?;
        Some(Self {
            cookie_scope: cookie_scope(&sign_on.redirect_uri)?,
            sign_on,
            value: value.to_owned(),
            state: digest("state", value),
            nonce: digest("nonce", value),
            code_verifier: digest("verifier", value),
        })
    }

    /// Finds the sign-on attempt with this OAuth `state` in the request's cookies.
    fn find(headers: &HeaderMap, state: &str) -> Option<Self> {
        Self::parse(cookie(headers, &format!("{COOKIE_PREFIX}{state}"))?).filter(|found| found.state == state)
    }

    fn request(&self) -> AuthorizationRequest<'_> {
        AuthorizationRequest {
            issuer: &self.sign_on.issuer,
            redirect_uri: &self.sign_on.redirect_uri,
            state: &self.state,
            nonce: &self.nonce,
            code_verifier: &self.code_verifier,
        }
    }

    /// Formats the attempt's cookie. It is `SameSite=Lax`, because the redirect from the provider is a cross-site navigation.
    fn cookie(&self, value: &str, seconds: u64) -> String {
        let Self {
            state, cookie_scope, ..
        } = self;
        format!("{COOKIE_PREFIX}{state}={value}; Max-Age={seconds}; HttpOnly; SameSite=Lax{cookie_scope}")
    }
}

/// The `Path` and `Secure` cookie attributes for `redirect_uri`, or `None` if it is not a valid callback URL.
fn cookie_scope(redirect_uri: &str) -> Option<String> {
    let is_plain = redirect_uri
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b";?#".contains(&byte));
    if !is_plain || redirect_uri.len() > MAX_REDIRECT_URI_BYTES {
        return None;
    }
    let uri: Uri = redirect_uri.parse().ok()?;
    let prefix = uri.path().strip_suffix(CALLBACK_PATH)?;
    match uri.scheme_str()? {
        "http" => Some(format!("; Path={prefix}/api/v1")),
        "https" => Some(format!("; Path={prefix}/api/v1; Secure")),
        _ => None,
    }
}

impl Service {
    fn sign_on_issuers(&self) -> Vec<IssuerConfig> {
        let users = self.access.users();
        let issuers = users.issuers().iter();
        issuers
            .filter(|issuer| issuer.client_id.is_some())
            .cloned()
            .collect()
    }

    fn sign_on_issuer(&self, name: &str) -> Result<IssuerConfig> {
        let found = self
            .sign_on_issuers()
            .into_iter()
            .find(|issuer| issuer.name == name);
        found.ok_or_else(|| Error::not_found("issuer with single sign-on", name))
    }
}

/// The issuers that offer single sign-on
#[utoipa::path(get, path = "/api/v1/sso", tag = "access", responses((status = 200, body = SignOnIssuers)))]
async fn list_sign_on_issuers(service: Admin) -> Json<SignOnIssuers> {
    let issuers = service.sign_on_issuers().into_iter();
    Json(SignOnIssuers {
        issuers: issuers.map(|issuer| issuer.name).collect(),
    })
}

/// Start a single sign-on and set its cookie
#[utoipa::path(post, path = "/api/v1/sso/start", tag = "access", request_body = SignOn,
    params(("X-Mainstem-Console" = String, Header)), responses((status = 200, body = SignOnStarted)))]
async fn start_sign_on(service: Admin, Json(sign_on): Json<SignOn>) -> Result<Response> {
    let name = service.sign_on_issuer(&sign_on.issuer)?.name;
    let attempt = Attempt::new(&sign_on).ok_or_else(|| {
        Kind::Invalid.with(format!(
            "redirect_uri must be an HTTP or HTTPS URL of at most {MAX_REDIRECT_URI_BYTES} bytes that ends in {CALLBACK_PATH}"
        ))
    })?;
    let url = service.oidc.authorization_url(&attempt.request()).await;
    let url =
        url.map_err(|reason| Kind::Unavailable.with(format!("cannot sign on with {name}: {reason}")))?;
    let cookie = attempt.cookie(&attempt.value, ATTEMPT_SECONDS);
    Ok(([(SET_COOKIE, cookie)], Json(SignOnStarted { url })).into_response())
}

/// Finish a single sign-on: start a session, and return to the console
#[utoipa::path(get, path = "/api/v1/sso/callback", tag = "access", params(Callback), responses((status = 303)))]
async fn finish_sign_on(
    service: Admin,
    Extension(request): Extension<PublicRequest>,
    headers: HeaderMap,
    Query(callback): Query<Callback>,
) -> Response {
    let mut entry = audit_entry(&service, &request, "login", Err(""));
    let mut cookies = Vec::new();
    let outcome = async {
        let attempt = Attempt::find(&headers, &callback.state)
            .ok_or_else(|| Refusal::new("state", "the browser has no sign-on with this state"))?;
        cookies.push(attempt.cookie("", 0));
        entry.target.clone_from(&attempt.sign_on.issuer);
        let principal = redeem(&service, &request, &attempt, &callback, &mut entry).await?;
        entry.account = audit_entry(&service, &request, "login", Ok(&principal)).account;
        let opened = open_session(&service, &request, principal).await;
        let (token, lifetime_ms) = opened.map_err(|rejection| Refusal::new("role", rejection))?;
        cookies.push(session_cookie(&token, lifetime_ms, &attempt.cookie_scope));
        Ok(())
    };
    let location = match outcome.await {
        Ok(()) => PAGE.to_owned(),
        Err(Refusal { code, reason }) => {
            watch_login(&service, &request, &entry.user, REFUSED);
            entry.outcome = Outcome::Refused;
            entry.error = Some(reason);
            format!("{PAGE}?sso={code}")
        }
    };
    service.access.audit.record(entry);
    let cookies = cookies.into_iter().map(|cookie| (SET_COOKIE, cookie));
    (AppendHeaders(cookies), Redirect::to(&location)).into_response()
}

/// Exchanges the OAuth authorization code for a principal. Adds the user to the audit `entry` as soon as it is known.
async fn redeem(
    service: &Service,
    request: &PublicRequest,
    attempt: &Attempt,
    callback: &Callback,
    entry: &mut AuditEntry,
) -> Result<Principal, Refusal> {
    let issuer = service.sign_on_issuer(&attempt.sign_on.issuer);
    let issuer = issuer.map_err(|error| Refusal::new("state", error))?;
    // RFC 9207: one provider's code must not be sent to another.
    if callback.iss.as_ref().is_some_and(|url| *url != issuer.url) {
        return Err(Refusal::new("state", "the answer is from another issuer"));
    }
    if let Some(error) = &callback.error {
        return Err(Refusal::new("denied", format!("the provider answered {error:?}")));
    }
    let claims = service.oidc.redeem_code(&attempt.request(), &callback.code).await;
    let claims = claims.map_err(|reason| Refusal::new("token", reason))?;
    entry.user = format!("{}:{}", claims.issuer, claims.user);
    let via = Api::Console.section();
    let admitted = service
        .access
        .admit_token(&format!("{} - {via}", request.peer), Ok(claims), via);
    admitted.map_err(|_| Refusal::new("grant", "the token grants no access"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookies_are_scoped_to_the_api_that_the_browser_sees() {
        for (uri, expected) in [
            ("http://a:9080/api/v1/sso/callback", Some("; Path=/api/v1")),
            (
                "https://a/ops/api/v1/sso/callback",
                Some("; Path=/ops/api/v1; Secure"),
            ),
            ("https://a/;Domain=b/api/v1/sso/callback", None),
            ("https://a/api/v1/sso/callback?next=b", None),
            ("https://a/elsewhere", None),
            ("ftp://a/api/v1/sso/callback", None),
            ("/api/v1/sso/callback", None),
        ] {
            assert_eq!(cookie_scope(uri).as_deref(), expected, "{uri}");
        }
    }
}
