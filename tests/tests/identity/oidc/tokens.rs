//! Valid and invalid tokens, and the meaning of their claims.

use anyhow::{Context, Result, ensure};
use mainstem_tests::http::Client;
use mainstem_tests::issuer::Issuer;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::{Value, json};

use super::ports::{Connection, PORTS, bearer};
use super::{APP, HOUR, expect_refusal, start};

fn token_with(issuer: &Issuer, claim: &str, value: Value) -> String {
    let mut claims = issuer.claims("ann", APP, HOUR);
    claims[claim] = value;
    issuer.sign(&claims)
}

#[tokio::test]
async fn every_port_accepts_a_large_token_and_refuses_invalid_ones_without_logging_them() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&issuer.config("corp"))?;
    let claims = issuer.claims("ann", APP, HOUR);
    let with = |claim, value| token_with(&issuer, claim, value);
    let with_algorithm = |algorithm| issuer.sign_with_header(&json!({"alg": algorithm}), &claims);
    // Base64 expands the 9 KiB of padding to 12 KiB in the token.
    let large = with("padding", "x".repeat(9 << 10).into());
    let invalid = [
        (Issuer::start()?.sign(&claims), "wrong signature"),
        (with_algorithm("HS256"), r#"algorithm "HS256" does not fit"#),
        (with_algorithm("none"), r#"algorithm "none" does not fit"#),
        (with("iss", json!("other")), r#"unknown issuer "other""#),
        (with("aud", json!(["other"])), "wrong audience"),
        (with("exp", json!("4000000000")), r#"claim "exp" is not a time"#),
        (with("exp", json!(1)), "it expired"),
        (with("nbf", json!(4_000_000_000_u64)), "it is not valid yet"),
        (with("sub", json!(7)), r#"claim "sub" is not a string"#),
        (
            with("roles", json!({"app": true})),
            r#"claim "roles" is not a string or an array"#,
        ),
        (with("roles", json!(["other"])), r#"claim "roles" names no role"#),
        (
            with("padding", "x".repeat(12 << 10).into()),
            "larger than 16384 bytes",
        ),
        (
            "eyJub3QganNvbg.bm90IGpzb24.bm90IHNpZ25lZA".to_owned(),
            "it is not a well-formed JWT",
        ),
    ];
    for (earlier, (port, refusal)) in PORTS.into_iter().enumerate() {
        Connection::login(&server, port, &large)
            .await
            .with_context(|| format!("{port}: {}", server.log()))?;
        for (token, reason) in &invalid {
            let error = Connection::login(&server, port, token).await.err();
            let error = error.with_context(|| format!("{port} admits a token with {reason}"))?;
            assert!(error.to_string().contains(refusal), "{port}, {reason}: {error}");
            retry(WAIT_TIMEOUT, || {
                let log = server.log();
                ensure!(
                    log.matches(reason).count() > earlier,
                    "{port} did not log {reason}: {log}"
                );
                Ok(())
            })?;
        }
    }
    let log = server.log();
    let tokens = invalid.iter().map(|(token, _)| token).chain([&large]);
    for part in tokens.flat_map(|token| token.split('.')) {
        assert!(!log.contains(&part[..part.len().min(40)]), "{log}");
    }
    Ok(())
}

#[tokio::test]
async fn each_issuer_has_its_own_keys_users_roles_and_accounts() -> Result<()> {
    let corp = Issuer::start()?;
    let partner = Issuer::start()?;
    let keys = "user_claim: email, roles_claim: realm.groups, role_mappings: [{value: Shop Staff, role: app}], \
        account_claim: tenant, accounts: [shop], allowed_connection_types: [STANDARD, CONSOLE]";
    let server = start(&format!(
        "{}, {}",
        corp.config("corp"),
        partner.config_with("partner", keys)
    ))?;
    let partner_claims = |tenant: &str, group: &str| {
        let mut claims = partner.claims("7", &[], HOUR);
        claims["email"] = "ann".into();
        claims["tenant"] = tenant.into();
        claims["realm"] = json!({"groups": ["Everyone", group]});
        claims
    };
    let valid = partner_claims("shop", "Shop Staff");
    for (token, user, account) in [
        (corp.token("ann", APP, HOUR), "corp:ann", "$G"),
        (partner.sign(&valid), "partner:ann", "shop"),
    ] {
        let session = bearer(&server, "console", &token)?.get("/api/v1/session")?.ok()?;
        assert_eq!([&session["user"], &session["account"]], [user, account]);
    }
    expect_refusal(&server, &corp.sign(&valid), "wrong signature").await?;
    expect_refusal(
        &server,
        &partner.sign(&partner_claims("bank", "Shop Staff")),
        r#"may not grant account "bank""#,
    )
    .await?;
    expect_refusal(
        &server,
        &partner.sign(&partner_claims("shop", "app")),
        "names no role",
    )
    .await?;
    assert!(
        Connection::login(&server, "mqtt", &partner.sign(&valid))
            .await
            .is_err()
    );
    server.await_log("is not in allowed_connection_types")?;
    Ok(())
}

#[tokio::test]
async fn a_string_of_roles_is_split_only_for_scopes_or_with_a_separator() -> Result<()> {
    let issuer = Issuer::start()?;
    for (claim, keys, admitted, refused) in [
        ("group", "", "app", "printer app"),
        ("scope", "", "openid app", "openid,app"),
        ("group", "roles_separator: ' '", "staff app", "staff,app"),
        ("group", "roles_separator: ','", "staff, app", "printer app"),
    ] {
        let server = start(&issuer.config_with("corp", &format!("roles_claim: {claim}, {keys}")))?;
        Connection::login(&server, "nats", &token_with(&issuer, claim, admitted.into())).await?;
        expect_refusal(
            &server,
            &token_with(&issuer, claim, refused.into()),
            "names no role",
        )
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_revocation_covers_a_token_from_a_clock_that_is_ahead() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&issuer.config("corp").replace("clock_skew: 0s", "clock_skew: 1h"))?;
    let ahead = issuer.claims("ann", APP, HOUR / 2)["exp"].take();
    let token = token_with(&issuer, "iat", ahead);
    let connection = Connection::login(&server, "nats", &token).await?;
    let admin = Client::for_api(&server, "console")?.login("ann", "secret");
    admin
        .json("PUT", "/api/v1/revocations/corp:ann", &json!({}))?
        .ok()?;
    connection.await_close().await?;
    expect_refusal(&server, &token, "it is revoked").await
}

#[tokio::test]
async fn another_claim_can_name_the_audience() -> Result<()> {
    let issuer = Issuer::start()?;
    let services = issuer.config_with("services", "audience_claim: client_id");
    let server = start(&format!("{}, {services}", issuer.config("people")))?;
    let mut claims = issuer.claims("shop", APP, HOUR);
    claims.as_object_mut().context("no claims")?.remove("aud");
    for (client, status) in [
        (json!("mainstem"), 200),
        (json!("other"), 401),
        (Value::Null, 401),
    ] {
        claims["client_id"] = client;
        let session = bearer(&server, "console", &issuer.sign(&claims))?.get("/api/v1/session")?;
        assert_eq!(session.status, status, "{claims}");
    }
    Ok(())
}
