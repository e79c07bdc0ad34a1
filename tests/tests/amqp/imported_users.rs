//! Users imported from RabbitMQ, and commands that name another account.

use anyhow::{Result, ensure};
use mainstem_tests::amqp::{Client, Login, address};
use mainstem_tests::stomp::start;
use serde_json::json;
use tokio::net::TcpStream;

use crate::amqp::operate::run_ok;

#[tokio::test]
async fn imported_users_keep_their_passwords_and_rights() -> Result<()> {
    // The salted SHA-256 hash of `test12`.
    let user = |name: &str| json!({"name": name, "password_hash": "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR"});
    let definitions = json!({
        "users": [user("app"), user("viewer")],
        "permissions": [
            {"user": "app", "vhost": "shop", "configure": "", "write": "", "read": ""},
            {"user": "app", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"},
            {"user": "viewer", "vhost": "/", "configure": "", "write": "", "read": "^(reports|new)$"},
        ],
    });
    let first = start("")?;
    std::fs::write(first.dir().join("rabbit.json"), definitions.to_string())?;
    let server = start(&run_ok(&first, "definitions import rabbit.json", &[])?)?;
    let addr = address(&server)?;
    let login =
        async |name: &str| Client::login(TcpStream::connect(addr).await?, Login::Plain(name, "test12")).await;

    let mut app = login("app").await?;
    app.enable_confirms().await?;
    for queue in ["reports", "payments"] {
        app.declare(queue).await?;
        ensure!(app.publish_confirmed(queue, queue).await?);
    }
    let mut viewer = login("viewer").await?;
    viewer.consume("reports", 1).await?;
    assert_eq!(viewer.next_delivery().await?.body, "reports");
    ensure!(login("viewer").await?.consume("payments", 1).await.is_err());
    ensure!(login("viewer").await?.declare("new").await.is_err());
    Ok(())
}

#[test]
fn a_command_for_another_account_is_denied_and_changes_nothing() -> Result<()> {
    let server = start(
        "auth:\n  accounts: [{name: LIVE}, {name: TEST}]\n  users: [{name: u, password: p, account: LIVE}]\n",
    )?;
    let run = |line: &str, account: &str| {
        run_ok(
            &server,
            line,
            &["--user", "u", "--password", "p", "--account", account],
        )
    };
    run("queue declare q", "LIVE")?;
    run("queue publish q kept", "LIVE")?;
    for line in [
        "queue get q --ack",
        "queue publish q stray",
        "queue purge q --force",
        "exchange ls",
        "policy ls",
        "definitions export",
        "mqtt clients",
        "kafka groups",
    ] {
        let result = run(line, "TEST");
        ensure!(
            result
                .as_ref()
                .is_err_and(|error| error.to_string().contains("permission denied")),
            "{line}: {result:?}"
        );
    }
    assert_eq!(run("queue get q --count 5", "LIVE")?, "kept\n");
    Ok(())
}
