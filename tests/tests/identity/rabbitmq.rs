//! Users, permissions and virtual hosts that are managed through RabbitMQ's management API.

use anyhow::{Result, ensure};
use mainstem_tests::amqp::{self, Login};
use mainstem_tests::http::Client;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{binaries, clients, kafka, stomp};
use serde_json::{Value, json};
use tokio::net::TcpStream;

const CONFIG: &str = "
auth:
  accounts: [{name: B}]
  users:
    - {name: guest, password: guest, account: $SYS}
    - {name: tenant, password: guest, account: B, admin_role: administrator}
";
/// The salted SHA-256 hash of `test12`.
const HASH: &str = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";

pub(super) fn api(server: &Server, user: &str) -> Result<Client> {
    Ok(Client::for_api(server, "management")?.login(user, "guest"))
}

pub(super) fn permission(expression: &str) -> Value {
    json!({"configure": expression, "write": expression, "read": expression})
}

pub(super) async fn log_in(server: &Server, user: &str, password: &str) -> Result<amqp::Client> {
    let stream = TcpStream::connect(amqp::address(server)?).await?;
    amqp::Client::login(stream, Login::Plain(user, password)).await
}

/// Sends requests such as `PUT users/ann`, and checks their statuses.
pub(super) fn expect(api: &Client, steps: &[(&str, Value, u16)]) -> Result<()> {
    for (request, body, status) in steps {
        let (method, path) = request.split_once(' ').unwrap_or_default();
        let response = api.json(method, &format!("/api/{path}"), body)?;
        ensure!(
            response.status == *status,
            "{request} {body}: {} {}",
            response.status,
            response.text()
        );
    }
    Ok(())
}

#[test]
fn pika_may_do_what_rabbitmq_allows() -> Result<()> {
    let server = kafka::start(CONFIG)?;
    let ports =
        [server.address("amqp")?, server.address("management")?].map(|address| address.port().to_string());
    let script = include_str!("rabbitmq_permissions.py");
    let output = kafka::run(clients::python()?.arg("-").args(ports), script)?;
    assert_eq!(output, "7 cases pass\n");
    Ok(())
}

#[test]
fn routes_read_back_what_was_written_and_refuse_what_is_not_enforced() -> Result<()> {
    let server = kafka::start(CONFIG)?;
    let admin = api(&server, "guest")?;
    let none = || json!({});
    let topic = |exchange: &str| json!({"exchange": exchange, "write": "^a", "read": ""});
    expect(
        &admin,
        &[
            (
                "PUT vhosts/shop",
                json!({"description": "Shop", "tags": "a, b"}),
                201,
            ),
            (
                "PUT vhosts/shop",
                json!({"description": "Store", "tags": ["a", "b"]}),
                204,
            ),
            ("PUT vhosts/traced", json!({"tracing": true}), 400),
            ("PUT vhosts/B", none(), 204),
            ("PUT vhosts/B", json!({"description": "configured"}), 400),
            ("DELETE vhosts/B", none(), 400),
            ("PUT vhost-limits/shop/max-connections", json!({"value": 5}), 204),
            ("PUT vhost-limits/shop/max-queues", json!({"value": 5}), 400),
            ("PUT users/ann", json!({"password": "guest"}), 400),
            (
                "PUT users/ann",
                json!({"password_hash": "short", "tags": ""}),
                400,
            ),
            ("PUT users/ann", json!({"password": "guest", "tags": ""}), 201),
            (
                "PUT users/ann",
                json!({"password": "guest", "tags": "custom, monitoring"}),
                204,
            ),
            ("PUT users/bob", json!({"password_hash": HASH, "tags": []}), 201),
            ("PUT users/tenant", json!({"password": "new", "tags": ""}), 400),
            ("DELETE users/tenant", none(), 400),
            ("PUT user-limits/ann/max-connections", json!({"value": 1}), 400),
            ("PUT permissions/shop/ann", permission("("), 400),
            ("PUT permissions/shop/nobody", permission(""), 400),
            ("PUT permissions/nowhere/ann", permission(""), 400),
            ("PUT permissions/%24SYS/ann", permission(".*"), 400),
            ("GET permissions/shop/ann", none(), 404),
            ("PUT permissions/shop/ann", permission(".*"), 201),
            ("PUT permissions/shop/ann", permission("^a"), 204),
            ("PUT topic-permissions/shop/ann", topic("events"), 400),
            ("PUT topic-permissions/shop/ann", topic("amq.topic"), 201),
        ],
    )?;
    let granted = json!({"user": "ann", "vhost": "shop", "configure": "^a", "write": "^a", "read": "^a"});
    let ann = json!({"name": "ann", "tags": ["custom", "monitoring"], "password_hash": ""});
    assert_eq!(api(&server, "ann")?.get("/api/whoami")?.ok()?, ann);
    for (path, expected) in [
        ("users/ann", ann),
        ("users/without-permissions?columns=name", json!([{"name": "bob"}])),
        ("users/ann/permissions", json!([granted])),
        ("permissions/shop/ann", granted),
        (
            "topic-permissions",
            json!([{"user": "ann", "vhost": "shop", "exchange": "amq.topic", "write": "^a", "read": ""}]),
        ),
        (
            "vhosts/shop?columns=description,tags",
            json!({"description": "Store", "tags": ["a", "b"]}),
        ),
        (
            "vhost-limits",
            json!([{"vhost": "shop", "value": {"max-connections": 5}}]),
        ),
    ] {
        assert_eq!(admin.get(&format!("/api/{path}"))?.ok()?, expected, "{path}");
    }
    expect(
        &api(&server, "tenant")?,
        &[
            ("GET users/ann", none(), 404),
            ("PUT users/ann", json!({"password": "mine", "tags": ""}), 401),
            ("DELETE users/ann", none(), 404),
            ("PUT permissions/%2F/ann", permission(".*"), 400),
            ("PUT vhosts/mine", none(), 401),
            ("DELETE vhosts/shop", none(), 404),
            (
                "PUT users/cat",
                json!({"password": "guest", "tags": "policymaker"}),
                201,
            ),
            ("PUT permissions/%2F/cat", permission(".*"), 201),
        ],
    )?;
    expect(
        &api(&server, "cat")?,
        &[
            (
                "PUT policies/%2F/p",
                json!({"pattern": "^a", "definition": {"max-length": 1}}),
                201,
            ),
            ("PUT users/cat", json!({"tags": "administrator"}), 401),
        ],
    )?;
    expect(&api(&server, "ann")?, &[("DELETE users/bob", none(), 401)])?;
    expect(
        &admin,
        &[
            ("GET permissions/B/cat", none(), 200),
            ("DELETE topic-permissions/shop/ann/amq.topic", none(), 204),
            ("GET topic-permissions/shop/ann", none(), 404),
            ("PUT queues/shop/q", json!({"durable": true}), 201),
            ("DELETE vhosts/shop", none(), 204),
            ("GET vhosts/shop", none(), 404),
            ("DELETE vhosts/shop", none(), 404),
            ("PUT vhosts/shop", none(), 201),
            ("GET queues/shop/q", none(), 404),
            ("DELETE permissions/shop/ann", none(), 404),
            ("POST users/bulk-delete", json!({"users": ["ann", "tenant"]}), 400),
            ("DELETE users/ann", none(), 204),
            ("DELETE users/ann", none(), 404),
            (
                "POST users/bulk-delete",
                json!({"users": ["bob", "cat", "nobody"]}),
                204,
            ),
        ],
    )?;
    assert_eq!(
        admin.get("/api/users?columns=name")?.ok()?,
        json!([{"name": "guest"}, {"name": "tenant"}])
    );
    Ok(())
}

#[tokio::test]
async fn an_import_creates_whole_users_and_reports_the_others() -> Result<()> {
    let viewer = "    - {name: viewer, password: guest, admin_role: viewer}\n";
    let server = kafka::start(&[CONFIG, viewer].concat())?;
    let admin = api(&server, "guest")?;
    let names = ["app", "guest", "narrow", "old", "tenant"];
    let algorithm = |name| if name == "old" { "md5" } else { "sha256" };
    let definitions = json!({
        "vhosts": [{"name": "/", "description": "Default"}, {"name": "shop", "description": "Shop"}],
        "parameters": [{"component": "vhost-limits", "vhost": "shop", "value": {"max-connections": 9, "max-queues": 1}}],
        "users": names.map(|name| json!({
            "name": name, "password_hash": HASH, "tags": ["management"],
            "hashing_algorithm": format!("rabbit_password_hashing_{}", algorithm(name)),
        })),
        "permissions": names.map(|name| json!({"user": name, "vhost": "/", "configure": "^a", "write": "", "read": ""})),
        "topic_permissions": [{"user": "narrow", "vhost": "/", "exchange": "events", "write": "^a", "read": "^a"}],
    });
    let warning = admin.json("POST", "/api/definitions", &definitions)?.ok()?["warning"].to_string();
    assert!(
        warning.contains("max-queues") && !warning.contains(HASH),
        "{warning}"
    );
    assert_eq!(
        names.map(|name| warning.contains(&format!("user \\\"{name}"))),
        [false, true, true, true, true],
        "{warning}"
    );

    let exported = admin.get("/api/definitions")?.ok()?;
    assert_eq!(
        exported["users"],
        json!([{"name": "app", "tags": ["management"], "password_hash": ""}])
    );
    assert_eq!(exported["permissions"], json!([definitions["permissions"][0]]));
    assert_eq!(exported["parameters"][0]["value"], json!({"max-connections": 9}));
    assert_eq!(exported["vhosts"][2]["description"], "Shop");
    assert_eq!(admin.json("POST", "/api/definitions", &exported)?.status, 204);
    assert_eq!(admin.login("app", "test12").get("/api/definitions")?.status, 401);
    assert_eq!(
        api(&server, "viewer")?.get("/api/definitions")?.ok()?["users"],
        json!([])
    );
    let mut app = log_in(&server, "app", "test12").await?;
    app.declare("a").await?;
    ensure!(app.declare("b").await.is_err());
    admin.get("/api/queues/%2F/a")?.ok().map(drop)
}

#[tokio::test]
async fn changes_reach_open_connections_on_other_nodes_and_name_missing_ones() -> Result<()> {
    let mut nodes = stomp::start_cluster_with(&binaries::broker()?, CONFIG)?;
    let admin = api(&nodes[0], "guest")?;
    let put = |path: &str, body: Value| {
        retry(WAIT_TIMEOUT, || {
            let response = admin.json("PUT", &format!("/api/{path}"), &body)?;
            response.ok()?;
            Ok(response.header("x-mainstem-missing-nodes").map(str::to_owned))
        })
    };
    retry(WAIT_TIMEOUT, || {
        ensure!(put("users/app", json!({"password": "secret", "tags": ""}))?.is_none());
        Ok(())
    })?;
    assert_eq!(put("permissions/%2F/app", permission("^a"))?, None);
    let mut app = log_in(&nodes[1], "app", "secret").await?;
    app.declare("a").await?;
    put("permissions/%2F/app", permission("^b"))?;
    app.declare("b").await?;
    let refusal = app.declare("a").await.err().map(|error| error.to_string());
    ensure!(refusal.is_some_and(|text| text.starts_with("ACCESS_REFUSED")));

    let mut app = log_in(&nodes[1], "app", "secret").await?;
    let name = api(&nodes[2], "guest")?.get("/api/overview")?.ok()?["node"].clone();
    nodes[2].signal(Signal::KILL)?;
    nodes[2].await_exit()?;
    assert_eq!(json!(put("users/app", json!({"tags": ""}))?), name);
    ensure!(app.declare("b").await.is_err() && log_in(&nodes[1], "app", "secret").await.is_err());
    Ok(())
}
