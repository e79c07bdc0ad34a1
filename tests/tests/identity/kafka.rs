//! Tokens, ACLs, SCRAM credentials and quotas of Kafka clients, mostly checked by `clients/python/kafka_identity.py`.

use std::time::Duration;

use anyhow::{Context, Result};
use mainstem_tests::clients::Client;
use mainstem_tests::http;
use mainstem_tests::issuer::Issuer;
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::{address, kcat, run, start};
use mainstem_tests::server::Server;
use serde_json::json;

const USERS: &str = "
auth:
  users:
    - {name: root, password: root, admin_role: administrator}
    - {name: slow, password: slow, quota: {bytes_per_second: 100KB, fetch_bytes_per_second: 100KB}}
    - {name: team, password: team, admin_role: administrator, permissions: {groups: {allow: [team-*]}}}
";

fn check(server: &Server, arguments: &[&str]) -> Result<()> {
    let mut command = Client::Python.program("kafka_identity")?;
    command.arg(address(server)?.to_string()).args(arguments);
    run(&mut command, "").with_context(|| server.log()).map(drop)
}

#[test]
fn acls_and_credentials_are_read_back_and_enforced() -> Result<()> {
    let server = start(USERS)?;
    check(&server, &["acls"])?;
    // Deleting the user's last SCRAM credential also deleted the user.
    let console = http::Client::for_api(&server, "console")?.login("root", "root");
    assert_eq!(console.get("/api/v1/users/ann")?.status, 404);
    Ok(())
}

#[test]
fn quotas_throttle_clients_and_drop_nothing() -> Result<()> {
    check(&start(USERS)?, &["quotas"])
}

#[test]
fn a_client_renews_its_token_and_is_refused_with_an_expired_one() -> Result<()> {
    let issuer = Issuer::start()?;
    let server = start(&format!(
        "auth: {{issuers: [{}], roles: [{{name: app}}]}}",
        issuer.config("corp")
    ))?;
    let short = issuer.claims("ann", &["app"], Duration::from_secs(15));
    let long = issuer.token("ann", &["app"], Duration::from_secs(600));
    check(
        &server,
        &["tokens", &issuer.sign(&short), &long, &short["exp"].to_string()],
    )
}

#[tokio::test]
async fn group_permissions_hold_in_the_other_apis() -> Result<()> {
    let server = start(USERS)?;
    let sasl = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN -X sasl.username=root -X sasl.password=root";
    kcat(
        &server,
        &Vec::from_iter(sasl.split(' ').chain(["-t", "t", "-P"])),
        "x\n",
    )?;
    let console = http::Client::for_api(&server, "console")?;
    let rest = http::Client::for_api(&server, "rest")?.login("team", "team");
    let rest = rest.with_header("content-type", "application/vnd.kafka.v2+json");
    let team = console.login("team", "team");
    let root = console.login("root", "root");
    for (group, status) in [("team-a", 200), ("other", 403)] {
        let reset = json!({"group": group, "topic": "t", "to": "earliest"});
        root.json("POST", "/api/v1/offsets/reset", &reset)?.ok()?;
        let statuses = [
            team.get(&format!("/api/v1/group?name={group}"))?,
            team.json("POST", "/api/v1/offsets/reset", &reset)?,
            rest.send("POST", &format!("/consumers/{group}"), b"{}")?,
        ];
        assert_eq!(statuses.map(|response| response.status), [status; 3], "{group}");
    }
    assert_eq!(team.send("DELETE", "/api/v1/group?name=other", b"")?.status, 403);
    let listed = team.get("/api/v1/groups")?.ok()?;
    assert_eq!(
        (&listed["total"], &listed["items"][0]["name"]),
        (&json!(1), &json!("team-a"))
    );

    let mut api = Api::login(&server, r#""user":"team","pass":"team""#).await?;
    let found = api.call_ok("KAFKA.GROUPS", &json!({"group": "team-a"})).await?;
    assert_eq!(found["data"]["groups"][0]["group"], "team-a");
    for body in [json!({"group": "other"}), json!({})] {
        let mut api = Api::login(&server, r#""user":"team","pass":"team""#).await?;
        let outcome = format!("{:?}", api.call_ok("KAFKA.GROUPS", &body).await);
        assert!(outcome.contains("Permissions Violation"), "{body}: {outcome}");
    }
    Ok(())
}
