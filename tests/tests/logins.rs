//! NATS authentication: when credentials are required, and that slow or failing logins do not delay other clients.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use mainstem_tests::watch::{read_stat, start_monitored_broker, until};
use mainstem_tests::wire::Wire;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The hash is the bcrypt of "a long enough password", and takes about 50 ms to verify.
const CONFIG: &str = "authorization { timeout: 600, users: [ \
    { user: hashed, password: \"$2a$10$upWqyqZHbSTOX7fcFPwoHOPoaOD15KOsVCaQuZDuWEVMgl3at6W3S\" }, \
    { user: plain, password: p } ] }";
const PLAIN_USER: &str = r#""user":"plain","pass":"p""#;
const CORRECT_PASSWORD: &str = r#""user":"hashed","pass":"a long enough password""#;
const WRONG_PASSWORD: &str = r#""user":"hashed","pass":"a wrong password""#;

const LOGINS: usize = 100;
const ROUNDS: usize = 100;

/// Connects with a wrong password and a pipelined publish, without waiting for the answer.
async fn send_wrong_login(address: SocketAddr) -> Result<Wire<TcpStream>> {
    let mut wire = Wire::open(address).await?;
    wire.info().await?;
    let connect = format!("CONNECT {{{WRONG_PASSWORD}}}\r\nPING\r\nPUB questions 7\r\nstolen!\r\n");
    wire.send(connect).await?;
    Ok(wire)
}

#[tokio::test]
async fn slow_password_checks_do_not_delay_messages() -> Result<()> {
    let server = start_monitored_broker(CONFIG)?;
    let address = server.nats_address()?;
    let mut requester = Wire::login(address, PLAIN_USER).await?;
    let mut responder = Wire::login(address, PLAIN_USER).await?;
    requester.send("SUB answers 1\r\n").await?;
    requester.round_trip().await?;
    responder.send("SUB questions 1\r\n").await?;
    responder.round_trip().await?;

    let mut logins = JoinSet::new();
    for _ in 0..LOGINS {
        logins.spawn(send_wrong_login(address));
    }
    // Once all clients have connected, most logins are still being verified or queued.
    let logins = logins.join_all().await;
    for round in 0..ROUNDS {
        requester.publish("questions", round.to_string()).await?;
        let request = responder.message().await?.payload;
        ensure!(
            request == round.to_string().as_bytes(),
            "a refused client's message"
        );
        responder.publish("answers", request).await?;
        requester.message().await?;
    }
    let connections = read_stat(&server, "/varz", "connections")?;
    ensure!(connections > 2, "{ROUNDS} questions waited for all logins");
    // The oldest login is verified last, so the timeout applies to each refusal and not to the whole backlog.
    for remaining in (2..connections).rev() {
        until(&server, "/varz", |varz| {
            varz["connections"].as_u64() <= Some(remaining)
        })
        .await?;
    }
    for login in logins {
        assert_eq!(login?.await_close().await?, ["Authorization Violation"]);
    }
    Wire::login(address, CORRECT_PASSWORD).await?;
    Ok(())
}

#[tokio::test]
async fn commands_pipelined_after_a_slow_login_are_not_lost() -> Result<()> {
    let server = start_monitored_broker(CONFIG)?;
    let address = server.nats_address()?;
    let mut reader = Wire::login(address, PLAIN_USER).await?;
    reader.send("SUB a 1\r\n").await?;
    reader.round_trip().await?;
    let mut wire = Wire::open(address).await?;
    wire.info().await?;
    // Pipeline more data than one read can hold after the CONNECT that is being verified.
    let many: String = (0..20_000)
        .map(|number| format!("PUB a 5\r\n{number:05}\r\n"))
        .collect();
    let fields = CORRECT_PASSWORD.to_owned();
    wire.send(format!(
        "CONNECT {{\"verbose\":false,\"protocol\":1,{fields}}}\r\n{many}"
    ))
    .await?;
    for number in 0..20_000 {
        ensure!(
            reader.message().await?.payload == format!("{number:05}").as_bytes(),
            "not {number}"
        );
    }
    wire.round_trip().await.map(drop)
}

#[tokio::test]
async fn disconnecting_during_a_password_check_leaks_no_connection() -> Result<()> {
    let server = start_monitored_broker(CONFIG)?;
    let address = server.nats_address()?;
    for _ in 0..20 {
        let mut wire = Wire::open(address).await?;
        wire.info().await?;
        wire.send(format!("CONNECT {{{CORRECT_PASSWORD}}}\r\n")).await?;
    }
    until(&server, "/varz", |varz| {
        varz["total_connections"] == 20 && varz["connections"] == 0
    })
    .await?;
    Wire::login(address, CORRECT_PASSWORD).await?;
    Ok(())
}

/// Matches nats-server 2.14.5. Some clients send the system user's password only if INFO has `auth_required`.
#[tokio::test]
async fn auth_required_is_set_by_a_system_account_but_not_with_no_auth_user() -> Result<()> {
    let system = "accounts { $SYS { users: [{user: s, pass: s}] } }";
    let guest = "no_auth_user: g\naccounts { A { users: [{user: g}] } }";
    for (config, auth_required) in [(system, true), (guest, false)] {
        let server = start_monitored_broker(config)?;
        let mut wire = Wire::open(server.nats_address()?).await?;
        let info = wire.connect("").await?;
        assert_eq!(info["auth_required"] == true, auth_required, "{config}");
    }
    Ok(())
}
