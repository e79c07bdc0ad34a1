//! Tests the NATS auth callout, with an authorization service that decides by user name.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use async_nats::ConnectOptions;
use futures_util::StreamExt as _;
use mainstem_tests::operator::until;
use mainstem_tests::protocols::{Endpoint, Protocol};
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::wire::Wire;
use mainstem_tests::{binaries, clients, http, kafka, watch};
use nkeys::XKey;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::issuing::{Key, Operator, User, now};
use crate::certificates::CertificateAuthority;

const SUBJECT: &str = "$SYS.REQ.USER.AUTH";

/// The JWT claims of each authorization request that the auth callout service has received.
type Requests = Arc<Mutex<Vec<Value>>>;

/// Runs an auth callout service that answers each request with the responses from `decide`, encrypted if `xkey` is set.
async fn serve(
    options: ConnectOptions,
    server: &Server,
    xkey: Option<XKey>,
    decide: impl Fn(&Value) -> Vec<String> + Send + 'static,
) -> Result<Requests> {
    let client = options.connect(server.nats_address()?.to_string()).await?;
    let mut subscription = client.queue_subscribe(SUBJECT, "auth".to_owned()).await?;
    client.flush().await?;
    let requests = Requests::default();
    let seen = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Some(message) = subscription.next().await {
            let header = message
                .headers
                .as_ref()
                .and_then(|headers| headers.get("Nats-Server-Xkey"));
            let peer = header
                .map(|key| XKey::from_public_key(key.as_str()))
                .transpose()?;
            let keys = xkey
                .as_ref()
                .map(|own| peer.map(|peer| (own, peer)).context("a key"))
                .transpose()?;
            let jwt = match &keys {
                Some((own, peer)) => own.open(&message.payload, peer)?,
                None => message.payload.to_vec(),
            };
            let request = verified_claims(str::from_utf8(&jwt)?)?;
            let answers = decide(&request);
            seen.lock().push(request);
            for answer in answers {
                let payload = match &keys {
                    Some((own, peer)) => own.seal(answer.as_bytes(), peer)?,
                    None => answer.into_bytes(),
                };
                client
                    .publish(message.reply.clone().context("a reply")?, payload.into())
                    .await?;
            }
        }
        anyhow::Ok(())
    });
    Ok(requests)
}

fn verified_claims(jwt: &str) -> Result<Value> {
    let decode = |text: &str| data_encoding::BASE64URL_NOPAD.decode(text.as_bytes());
    let (signed, signature) = jwt.rsplit_once('.').context("a signature")?;
    let claims: Value = serde_json::from_slice(&decode(signed.split_once('.').context("claims")?.1)?)?;
    let issuer = nkeys::KeyPair::from_public_key(claims["iss"].as_str().context("an issuer")?)?;
    issuer.verify(signed.as_bytes(), &decode(signature)?)?;
    Ok(claims)
}

fn user_key(request: &Value) -> &str {
    request["nats"]["user_nkey"].as_str().unwrap_or_default()
}

fn user_name(request: &Value) -> &str {
    request["nats"]["connect_opts"]["user"]
        .as_str()
        .unwrap_or_default()
}

fn answer(signer: &Key, request: &Value, nats: Value) -> String {
    let audience = json!({"aud": request["nats"]["server_id"]["id"]});
    signer.jwt("authorization_response", user_key(request), nats, audience)
}

/// Places users in the account APP, where they may not publish to `secret`.
fn decide(issuer: &Key, request: &Value) -> Vec<String> {
    let admit = |signer: &Key, request: &Value, expires: i64| {
        let claims = json!({"aud": "APP", "exp": expires});
        let user = signer.jwt(
            "user",
            user_key(request),
            json!({"pub": {"deny": ["secret"]}}),
            claims,
        );
        answer(signer, request, json!({"jwt": user}))
    };
    let mut other_login = request.clone();
    other_login["nats"]["user_nkey"] = Key::user().id.into();
    let invalid = || {
        vec![
            "junk".to_owned(),
            admit(&Key::account(), request, 0),
            admit(issuer, &other_login, 0),
        ]
    };
    match user_name(request) {
        "banned" => vec![answer(issuer, request, json!({"error": "not welcome"}))],
        "forged" => invalid(),
        "contested" => [invalid(), vec![admit(issuer, request, 0)]].concat(),
        "brief" => vec![admit(issuer, request, now() + 4)],
        _ => vec![admit(issuer, request, 0)],
    }
}

fn login_fields(user: &str) -> String {
    format!(r#""user":"{user}","pass":"pw-{user}""#)
}

fn service_login() -> ConnectOptions {
    ConnectOptions::with_user_and_password("auth".to_owned(), "pw-auth".to_owned())
}

fn yaml(issuer: &Key, more: &str) -> String {
    format!(
        "auth:
  accounts: [{{name: AUTH}}, {{name: APP}}, {{name: OTHER}}]
  users:
    - {{name: auth, password: pw-auth, account: AUTH}}
    - {{name: listed, password: pw-listed, account: APP}}
    - {{name: other, password: pw-other, account: OTHER}}
  callout: {{issuer: {}, account: AUTH, auth_users: [auth], allowed_accounts: [APP], timeout: 5s{more}}}
",
        issuer.id
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_decides_on_logins_of_every_protocol() -> Result<()> {
    let issuer = Key::account();
    let server = kafka::start(&yaml(&issuer, ""))?;
    let requests = serve(service_login(), &server, None, move |request| {
        decide(&issuer, request)
    })
    .await?;
    let nats = server.nats_address()?;
    let forged = tokio::spawn(async move { Wire::login(nats, &login_fields("forged")).await.is_err() });
    let mut brief = Wire::login(nats, &login_fields("brief")).await?;

    let addresses = Protocol::ALL.map(|protocol| server.address(protocol.name()));
    let addresses: Vec<SocketAddr> = addresses.into_iter().collect::<Result<_>>()?;
    let endpoint = |user: &str| Endpoint {
        addresses: std::array::from_fn(|at| addresses[at]),
        gateway: None,
        user: user.to_owned(),
        password: format!("pw-{user}"),
        replicas: 1,
        timeout: Duration::from_secs(30),
    };
    // Connect from another thread, because these blocking clients run their own async runtime.
    let admitted = std::thread::scope(|scope| {
        let endpoint = &endpoint;
        let admits = move |protocol| ["ann", "banned"].map(|user| endpoint(user).connect(protocol).is_ok());
        scope.spawn(move || Protocol::ALL.map(admits)).join().ok()
    });
    assert_eq!(admitted, Some([[true, false]; 5]));
    let gateway = http::Client::for_api(&server, "http")?;
    for (user, subject, status) in [
        ("ann", "a", 2),
        ("ann", "b", 2),
        ("ann", "secret", 4),
        ("banned", "a", 4),
    ] {
        let path = format!("/v1/nats/{subject}");
        let response = gateway
            .login(user, &format!("pw-{user}"))
            .send("POST", &path, b"1")?;
        assert_eq!(response.status / 100, status, "{}", response.text());
    }
    let of_ann: Vec<_> = requests
        .lock()
        .iter()
        .filter(|seen| user_name(seen) == "ann")
        .cloned()
        .collect();
    let mut types: Vec<_> = of_ann
        .iter()
        .map(|seen| &seen["nats"]["client_info"]["type"])
        .collect();
    assert_eq!(types.iter().filter(|name| **name == "http").count(), 1);
    types.dedup();
    assert_eq!(
        json!(types),
        json!(["nats", "mqtt", "amqp", "stomp", "kafka", "http"])
    );
    for seen in &of_ann {
        assert_eq!(seen["iss"], seen["nats"]["server_id"]["id"]);
        assert_eq!(seen["nats"]["client_info"]["host"], "127.0.0.1");
        assert_eq!(seen["nats"]["connect_opts"]["pass"], "pw-ann");
    }

    let mqtt = format!("mqtt://{}", server.address("mqtt")?);
    ensure!(!clients::scram_js(&mqtt, "listed", "pw-listed")?);
    ensure!(clients::scram_js(&mqtt, "other", "pw-other")?);
    Wire::login(nats, &login_fields("other")).await?;
    ensure!(requests.lock().iter().all(|seen| user_name(seen) != "other"));
    let mut insider = Wire::login(nats, &login_fields("auth")).await?;
    insider.publish(SUBJECT, "forged").await?;
    ensure!(insider.round_trip().await.is_err());

    // The callout service checks only the user name, so a client's unverified `nkey` must not become its identity.
    let mut impostor = Wire::login(nats, &format!(r#"{},"nkey":"ann""#, login_fields("eve"))).await?;
    impostor
        .send("SUB info 1\r\nPUB $SYS.REQ.USER.INFO info 0\r\n\r\n")
        .await?;
    let info: Value = serde_json::from_slice(&impostor.message().await?.payload)?;
    assert_eq!(
        requests.lock().last().map(user_key),
        info["data"]["user"].as_str()
    );

    // Send the raw AMQP methods start-ok, tune-ok, open and update-secret.
    let mut amqp = tokio::net::TcpStream::connect(server.address("amqp")?).await?;
    amqp.write_all(b"AMQP\0\0\x09\x01").await?;
    for (method, response) in [
        (&b""[..], 10),
        (b"\0\x0a\0\x0b\0\0\0\0\x05PLAIN\0\0\0\x0b\0bob\0pw-bob\0", 30),
        (b"\0\x0a\0\x1f\0\x01\0\0\x10\0\0\0", 0),
        (b"\0\x0a\0\x28\x01/\0\0", 41),
        (b"\0\x0a\0\x46\0\0\0\x06pw-bob\0", 71),
    ] {
        if !method.is_empty() {
            let size = u32::try_from(method.len())?.to_be_bytes();
            amqp.write_all(&[&[1, 0, 0], &size[..], method, &[0xce]].concat())
                .await?;
        }
        if response != 0 {
            amqp.read_exact(&mut [0; 3]).await?;
            let mut frame = vec![0; amqp.read_u32().await? as usize + 1];
            amqp.read_exact(&mut frame).await?;
            assert_eq!(frame[3], response, "{}", frame.escape_ascii());
        }
    }

    let mut contested = Wire::login(nats, &login_fields("contested")).await?;
    server.signal(Signal::HUP)?;
    server.await_log("Reloaded server configuration")?;
    contested.round_trip().await?;
    ensure!(forged.await?);
    assert_eq!(brief.await_close().await?, ["User Authentication Expired"]);
    watch::until_metric(&server, "mainstem_auth_callouts_total{outcome=\"timeout\"} 1").await?;
    watch::until_metric(&server, "mainstem_auth_callout_ignored_answers_total 6").await?;
    server.await_log("not welcome")?;
    ensure!(!server.log().contains("pw-"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_service_on_one_node_decides_for_all() -> Result<()> {
    let issuer = Key::account();
    let xkey = XKey::new();
    let config = yaml(&issuer, &format!(", xkey: {}", xkey.public_key()));
    let nodes = kafka::start_cluster_with(&binaries::broker()?, &config)?;
    serve(service_login(), &nodes[0], Some(xkey), move |request| {
        decide(&issuer, request)
    })
    .await?;
    for node in &nodes {
        until("the cluster has formed", async || {
            watch::get_text(node, "/healthz").map(Some)
        })
        .await?;
        watch::until(node, "/routez", |routez| routez["num_routes"] == 2).await?;
        Wire::login(node.nats_address()?, &login_fields("ann")).await?;
        ensure!(
            Wire::login(node.nats_address()?, &login_fields("banned"))
                .await
                .is_err()
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accounts_service_places_users_in_the_allowed_accounts() -> Result<()> {
    place_users(None).await?;
    place_users(Some(XKey::new())).await
}

async fn place_users(xkey: Option<XKey>) -> Result<()> {
    let operator = Operator::new();
    let [auth, signing, shop, scoped, closed] = [(); 5].map(|()| Key::account());
    let service = User::new(&auth, json!({}), json!({}));
    let sentinel = User::bearer(&auth);
    let authorization = json!({"auth_users": [service.key.id], "allowed_accounts": [shop.id],
        "xkey": xkey.as_ref().map(XKey::public_key)});
    let template = json!({"pub": {"allow": ["{{name()}}"]}, "subs": -1, "data": -1, "payload": -1});
    let scope = json!({"kind": "user_scope", "key": scoped.id, "template": template});
    let accounts = [
        (
            &auth,
            json!({"authorization": authorization, "signing_keys": [signing.id]}),
        ),
        (&shop, json!({"signing_keys": [scope]})),
        (&closed, json!({})),
    ];
    let [a, b, c] = accounts.map(|(key, nats)| operator.account(key, nats, json!({})));
    let authority = CertificateAuthority::new()?;
    let config = format!(
        "{}\ndefault_sentinel: {:?}\nallow_non_tls: true\nauthorization {{ timeout: 30 }}\n{}",
        operator.conf("MEMORY", &[&a, &b, &c]),
        sentinel.jwt,
        authority.tls_block("verify: true")
    );
    let server = Launch::nats_server(&binaries::broker()?, &config)?.start()?;
    let requests = serve(service.options(), &server, xkey, move |request| {
        let (signer, nats) = match user_name(request) {
            "closed" => (&closed, json!({})),
            "stranger" => (&signing, json!({"issuer_account": shop.id})),
            _ => (&scoped, json!({"issuer_account": shop.id})),
        };
        let user = signer.jwt("user", user_key(request), nats, json!({"name": "ann"}));
        vec![answer(
            &signing,
            request,
            json!({"jwt": user, "issuer_account": auth.id}),
        )]
    })
    .await?;
    let nats = server.nats_address()?;
    for refused in ["closed", "stranger"] {
        ensure!(
            Wire::login(nats, &login_fields(refused)).await.is_err(),
            "{refused}"
        );
    }
    let mut ann = authority
        .login(nats, Some(&authority.issue("ann", None)?), "")
        .await?;
    ann.publish("ann", "allowed").await?;
    ann.round_trip().await?;
    ann.publish("bob", "denied").await?;
    ensure!(ann.round_trip().await.is_err());
    let seen = requests.lock().pop().context("a request")?;
    assert_eq!(seen["nats"]["connect_opts"]["jwt"], sentinel.jwt);
    let certificate = seen["nats"]["client_tls"]["verified_chains"][0][0].as_str();
    ensure!(
        certificate.is_some_and(|pem| pem.starts_with("-----BEGIN CERTIFICATE-----\n")),
        "{seen}"
    );
    Ok(())
}
