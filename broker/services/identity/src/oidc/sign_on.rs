//! The exchanges with the OIDC provider for the console's single sign-on: the authorization code flow with PKCE (RFC 7636).

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use form_urlencoded::{Serializer, byte_serialize};
use hyper::Request;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use mainstem_auth::{MAX_TOKEN_BYTES, TokenClaims};
use serde::Deserialize;

use super::token::Token;
use super::{Oidc, Provider, SignOnError, now};

/// One attempt to sign on. The caller generates the random values, and keeps them until the browser returns.
pub struct AuthorizationRequest<'a> {
    /// The issuer's configured name.
    pub issuer: &'a str,
    pub redirect_uri: &'a str,
    pub state: &'a str,
    pub nonce: &'a str,
    /// The PKCE code verifier: 43 to 128 URL-safe characters.
    pub code_verifier: &'a str,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    id_token: String,
    access_token: String,
    error: String,
}

impl Oidc {
    /// Builds the URL of the provider's login page, to which the browser is sent.
    ///
    /// # Errors
    /// The issuer has no single sign-on, or is unreachable.
    pub async fn authorization_url(&self, request: &AuthorizationRequest<'_>) -> Result<String, SignOnError> {
        let (provider, client_id) = self.sign_on_provider(request.issuer)?;
        let endpoints = provider.endpoints().await.ok_or(SignOnError::Unreachable)?;
        let endpoint = endpoints.authorization_endpoint.as_deref();
        let endpoint = endpoint.filter(|url| url.starts_with("https://") || url.starts_with("http://"));
        let endpoint = endpoint.ok_or(SignOnError::NoAuthorizationEndpoint)?;
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, request.code_verifier.as_bytes()));
        let query = encode(&[
            ("response_type", "code"),
            ("client_id", &client_id),
            ("redirect_uri", request.redirect_uri),
            ("scope", &provider.config.scopes.join(" ")),
            ("state", request.state),
            ("nonce", request.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        Ok(format!(
            "{endpoint}{}{query}",
            if endpoint.contains('?') { '&' } else { '?' }
        ))
    }

    /// Exchanges an authorization code for the user's claims. Prefers the access token's claims, if that token is valid for the
    /// broker and the same user, because some providers put roles only there. Otherwise returns the ID token's claims.
    ///
    /// # Errors
    /// The provider is unreachable or refuses the code, or the ID token is invalid. The error contains no token, so it can be
    /// logged.
    pub async fn redeem_code(
        &self,
        request: &AuthorizationRequest<'_>,
        code: &str,
    ) -> Result<TokenClaims, SignOnError> {
        let (provider, client_id) = self.sign_on_provider(request.issuer)?;
        let _permit = self.sign_ons.try_acquire().map_err(|_| SignOnError::Busy)?;
        let tokens = request_tokens(&provider, &client_id, request, code).await?;
        if tokens.id_token.len().max(tokens.access_token.len()) > MAX_TOKEN_BYTES {
            return Err(SignOnError::TokenTooLarge);
        }
        // Verify that the provider issued the ID token for this client and this sign-on attempt.
        let id = Token::parse(&tokens.id_token)?;
        let id_key = provider.verify_signature(&id).await?;
        let is_for_others = id.text("azp").is_ok_and(|party| party != client_id);
        if id.text("iss")? != provider.config.url || !id.has_audience("aud", &[client_id])? || is_for_others {
            return Err(SignOnError::WrongIssuerOrClient);
        }
        if id.text("nonce")? != request.nonce {
            return Err(SignOnError::WrongNonce);
        }
        // Prefer the access token if it is valid for the broker and names the same user. Okta's access tokens have the login
        // name in `sub`, and the ID token's subject in `uid`.
        let config = &provider.config;
        let now = now(&self.clock);
        if let Ok(access) = Token::parse(&tokens.access_token)
            && access.text("iss") == id.text("iss")
            && provider.check_audience(&access).is_ok()
            && [access.text("sub"), access.text("uid")].contains(&Ok(id.text("sub")?))
            && let Ok(access_key) = provider.verify_signature(&access).await
            && let Ok(user) = access.text(&config.user_claim)
        {
            // Even if only the ID token has roles, the name is the one that the user has on every other protocol.
            let claims = access.claims(config, access_key, now);
            return Ok(claims.or_else(|_| id.claims_for(user, config, id_key, now))?);
        }
        Ok(id.claims(config, id_key, now)?)
    }

    fn sign_on_provider(&self, name: &str) -> Result<(std::sync::Arc<Provider>, String), SignOnError> {
        self.provider_named(name)
            .and_then(|provider| Some((provider.clone(), provider.config.client_id.clone()?)))
            .ok_or_else(|| SignOnError::NotConfigured(name.to_owned()))
    }
}

async fn request_tokens(
    provider: &Provider,
    client_id: &str,
    request: &AuthorizationRequest<'_>,
    code: &str,
) -> Result<TokenResponse, SignOnError> {
    let endpoints = provider.endpoints().await.ok_or(SignOnError::Unreachable)?;
    let endpoint = endpoints
        .token_endpoint
        .as_deref()
        .ok_or(SignOnError::NoTokenEndpoint)?;
    let mut post = Request::post(endpoint)
        .header(ACCEPT, "application/json")
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let mut form = vec![
        ("grant_type", "authorization_code"),
        ("code", code),
        ("redirect_uri", request.redirect_uri),
        ("code_verifier", request.code_verifier),
    ];
    // A request identifies its client in only one way (RFC 6749, section 2.3). Okta refuses a request with both.
    if let Some(secret) = &provider.config.client_secret {
        let parts = [client_id, secret].map(|part| byte_serialize(part.as_bytes()).collect::<String>());
        post = post.header(
            AUTHORIZATION,
            format!("Basic {}", STANDARD.encode(parts.join(":"))),
        );
    } else {
        form.push(("client_id", client_id));
    }
    let (status, body) = provider.client.send(post, encode(&form).into()).await?;
    let response: TokenResponse = serde_json::from_slice(&body).unwrap_or_default();
    if !status.is_success() {
        return Err(SignOnError::CodeRefused {
            status,
            error: response.error,
        });
    }
    Ok(response)
}

fn encode(pairs: &[(&str, &str)]) -> String {
    Serializer::new(String::new()).extend_pairs(pairs).finish()
}
