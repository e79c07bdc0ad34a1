//! The rights of RabbitMQ's user tags, in its management API and in the admin API.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::http::Client;
use mainstem_tests::kafka;
use mainstem_tests::server::Server;
use serde_json::json;

use super::rabbitmq::{api, expect, log_in, permission};

const CONFIG: &str = "
auth:
  users:
    - {name: guest, password: guest, admin_role: administrator}
    - {name: configured, password: guest, rabbitmq_tags: [policymaker]}
";

fn console(server: &Server, user: &str) -> Result<Client> {
    Ok(Client::for_api(server, "console")?.login(user, "guest"))
}

/// Tries operations as the user, and names those that succeed.
pub(crate) async fn rights(server: &Server, user: &str) -> Result<String> {
    let admin = api(server, "guest")?;
    admin
        .json("PUT", "/api/queues/%2F/q", &json!({"durable": true}))?
        .ok()?;
    let _open = [
        log_in(server, user, "guest").await?,
        log_in(server, "guest", "guest").await?,
    ];
    let all = console(server, "guest")?
        .get("/api/v1/connections?sort=since")?
        .ok()?;
    let newest = |name: &str| {
        let mut items = all["items"].as_array()?.iter();
        items.rfind(|item| item["user"] == name)?["id"].as_str()
    };
    let own = newest(user).context("no connection of the user")?;
    let other = newest("guest").context("no other connection")?;
    let [rabbitmq, native] = [api(server, user)?, console(server, user)?];
    let listed = [
        rabbitmq.get("/api/connections")?.ok()?,
        native.get("/api/v1/connections")?.ok()?,
    ];
    let policy = json!({"pattern": "^x", "definition": {"max-length": 1}});
    let message = json!({"routing_key": "q", "payload": "x".repeat(200_000), "payload_encoding": "string", "properties": {}});
    let mut allowed = Vec::new();
    for (name, method, path, body) in [
        ("publish", "POST", "exchanges/%2F/amq.default/publish", message),
        ("purge", "DELETE", "queues/%2F/q/contents", json!({})),
        ("declare", "PUT", "queues/%2F/q", json!({"durable": true})),
        ("policy", "PUT", "policies/%2F/p", policy),
        ("nodes", "GET", "nodes", json!({})),
        ("see", "GET", &format!("connections/{other}"), json!({})),
        ("close-own", "DELETE", &format!("connections/{own}"), json!({})),
        ("close", "DELETE", &format!("v1/connection?id={other}"), json!({})),
        ("users", "PUT", "users/new", json!({"tags": "administrator"})),
        ("audit", "GET", "v1/audit", json!({})),
    ] {
        let client = if path.starts_with("v1/") {
            &native
        } else {
            &rabbitmq
        };
        let response = client.json(method, &format!("/api/{path}"), &body)?;
        if response.status < 300 {
            allowed.push(name);
        } else {
            ensure!(
                [401, 403].contains(&response.status),
                "{user} {path}: {}",
                response.text()
            );
        }
    }
    let sees_others = allowed.contains(&"see");
    let overview = native.get("/api/v1/overview")?.ok()?;
    ensure!(
        overview["nodes"][0].is_object() == sees_others,
        "{user}: {overview}"
    );
    for path in ["mqtt/sessions", "mqtt/session?name=x"] {
        let status = native.get(&format!("/api/v1/{path}"))?.status;
        ensure!((status != 403) == sees_others, "{user} {path}: {status}");
    }
    for list in listed {
        let shows = |id| list.to_string().contains(&format!("\"{id}\""));
        ensure!(
            shows(own) && shows(other) == allowed.contains(&"see"),
            "{user}: {list}"
        );
    }
    Ok(allowed.join(" "))
}

const MANAGEMENT: &str = "publish purge declare close-own";
const POLICYMAKER: &str = "publish purge declare policy close-own";
const ADMINISTRATOR: &str = "publish purge declare policy nodes see close-own close users audit";

pub(crate) fn set_tags(server: &Server, user: &str, tags: &str) -> Result<()> {
    let admin = api(server, "guest")?;
    admin
        .json(
            "PUT",
            &format!("/api/users/{user}"),
            &json!({"password": "guest", "tags": tags}),
        )?
        .ok()?;
    admin
        .json("PUT", &format!("/api/permissions/%2F/{user}"), &permission(".*"))?
        .ok()
        .map(drop)
}

pub(crate) fn set_role(server: &Server, path: &str, role: &str) -> Result<u16> {
    let body = json!({"admin_role": role});
    Ok(console(server, "guest")?
        .json("PUT", &format!("/api/v1/{path}"), &body)?
        .status)
}

#[tokio::test]
async fn each_tag_has_its_rights_in_rabbitmq() -> Result<()> {
    let server = kafka::start(CONFIG)?;
    assert_eq!(rights(&server, "configured").await?, POLICYMAKER);
    for (tags, expected) in [
        ("management", MANAGEMENT),
        ("monitoring", "publish purge declare nodes see close-own"),
        (
            "monitoring,policymaker",
            "publish purge declare policy nodes see close-own",
        ),
        ("management,administrator", ADMINISTRATOR),
        ("policymaker", POLICYMAKER),
    ] {
        set_tags(&server, "ann", tags)?;
        assert_eq!(rights(&server, "ann").await?, expected, "{tags}");
    }
    expect(
        &api(&server, "ann")?,
        &[
            ("POST definitions", json!({}), 401),
            ("GET definitions", json!({}), 401),
        ],
    )?;
    let _other = log_in(&server, "guest", "guest").await?;
    let all = console(&server, "guest")?
        .get("/api/v1/connections?sort=since")?
        .ok()?;
    let newest = all["items"]
        .as_array()
        .and_then(|items| items.last()?["id"].as_str());
    let path = format!("/api/connections/{}", newest.context("no connection")?);
    let refusal = api(&server, "ann")?.json("DELETE", &path, &json!({}))?;
    ensure!(refusal.text().contains("the operator role"), "{}", refusal.text());
    for (role, expected) in [("rabbitmq", POLICYMAKER), ("viewer", "nodes see")] {
        assert_eq!(set_role(&server, "users/ann", role)?, 200);
        assert_eq!(rights(&server, "ann").await?, expected, "{role}");
    }
    set_tags(&server, "ann", "monitoring")?;
    assert_eq!(rights(&server, "ann").await?, "nodes see", "the role is kept");
    for path in ["users/ann", "roles/r"] {
        assert_eq!(set_role(&server, path, "rabbitmq")?, 400, "{path}");
    }
    Ok(())
}
