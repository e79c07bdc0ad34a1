//! The broker's exchange with a provider's token endpoint during single sign-on.

use anyhow::{Context, Result};
use mainstem_tests::http::{Client, Response};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::server::Server;
use serde_json::{Value, json};

use super::{APP, HOUR, start};

fn last_cookie(response: &Response) -> Result<&str> {
    let header = response
        .headers
        .iter()
        .rfind(|(name, _)| name.eq_ignore_ascii_case("set-cookie"));
    header
        .and_then(|(_, value)| value.split(';').next())
        .context("no cookie")
}

/// Signs on with an ID token for the subject `00u1` and an access token with these claims. Returns the session's user.
fn sign_on(server: &Server, issuer: &Issuer, access: &Value) -> Result<Value> {
    let console = || Client::for_api(server, "console");
    let callback = "/api/v1/sso/callback";
    let body =
        json!({"issuer": "corp", "redirect_uri": format!("http://{}{callback}", server.address("console")?)});
    let started =
        console()?
            .with_header("x-mainstem-console", "1")
            .json("POST", "/api/v1/sso/start", &body)?;
    let text = started.text();
    let parameter = |prefix: &str| {
        text.split('&')
            .find_map(|pair| pair.strip_prefix(prefix))
            .context("no parameter")
    };
    let mut id = issuer.claims("00u1", APP, HOUR);
    id["aud"] = "console".into();
    id["nonce"] = parameter("nonce=")?.into();
    issuer.set_token_response(json!({"id_token": issuer.sign(&id), "access_token": issuer.sign(access)}));
    let browser = console()?.with_header("cookie", last_cookie(&started)?);
    let finished = browser.get(&format!("{callback}?code=a&state={}", parameter("state=")?))?;
    let browser = console()?.with_header("cookie", last_cookie(&finished)?);
    Ok(browser.get("/api/v1/session")?.ok()?["user"].take())
}

#[test]
fn the_client_is_identified_once() -> Result<()> {
    let issuer = Issuer::start()?;
    for secret in ["", "client_secret: s3cret"] {
        let server = start(&issuer.config_with("corp", &format!("client_id: console, {secret}")))?;
        sign_on(&server, &issuer, &json!({}))?;
        let request = issuer.last_request();
        assert_eq!(request.contains("client_id=console"), secret.is_empty());
        assert_eq!(request.contains("authorization: Basic"), !secret.is_empty());
    }
    Ok(())
}

#[test]
fn the_access_token_of_the_same_person_gives_the_name() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&issuer.config_with("corp", "client_id: console"))?;
    for (uid, roles, user) in [
        ("00u1", json!(APP), "corp:ann"),
        ("00u1", Value::Null, "corp:ann"),
        ("00u2", json!(APP), "corp:00u1"),
    ] {
        let mut access = issuer.claims("ann", APP, HOUR);
        access["uid"] = uid.into();
        access["roles"] = roles;
        assert_eq!(sign_on(&server, &issuer, &access)?, user);
    }
    Ok(())
}
