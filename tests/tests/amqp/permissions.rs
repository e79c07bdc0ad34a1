//! Permissions on indirect routes through queues and exchanges, including revocation after a route was set up.

use mainstem_tests::operator::until;
use mainstem_tests::stomp::start_cluster_with;
use tokio::net::TcpStream;

use super::operate::{run_json, run_ok};
use super::*;

const PERMISSIVE_RULES: &str = "publish: { deny: [$SYS.>] }";
const REVOKING_RULES: &str = "publish: { deny: [$QUEUE.dead] }, subscribe: { deny: [hr.pay, $EXCHANGE.x] }";
const DURABLE_HEADERS: [(&str, &str); 2] = [("durable", "true"), ("x-queue-name", "durable")];

/// Renders the configuration, with `guest` as that user's permission rules. Clients that do not log in are `admin`.
fn config(guest: &str) -> String {
    let user = |name, rules| format!("{{ name: {name}, password: p, permissions: {{ {rules} }} }}");
    let users = [user("guest", guest), user("heir", PERMISSIVE_RULES)].join(", ");
    format!("auth: {{ no_auth_user: admin, users: [{{ name: admin, password: p }}, {users}] }}")
}

async fn reload(nodes: &[Server], guest: &str) -> Result<()> {
    for node in nodes {
        let reloads = || node.log().matches("Reloaded server configuration").count();
        let before = reloads();
        std::fs::write(node.dir().join("mainstem.yaml"), config(guest))?;
        node.signal(Signal::HUP)?;
        until("the reload is done", async || {
            Ok((reloads() > before).then_some(()))
        })
        .await?;
    }
    Ok(())
}

fn stomp_as(node: &Server, user: &str) -> Result<Client> {
    let mut client = Client::open(address(node)?)?;
    client.send(
        "CONNECT",
        &[("accept-version", "1.2"), ("login", user), ("passcode", "p")],
        "",
    )?;
    assert_eq!(client.frame()?.command, "CONNECTED");
    Ok(client)
}

async fn amqp_as(node: &Server, user: &str) -> Result<amqp::Client> {
    amqp::Client::login(
        TcpStream::connect(amqp::address(node)?).await?,
        amqp::Login::Plain(user, "p"),
    )
    .await
}

/// Declares one route of each kind as `user`: a binding into `bound`, an alternate exchange into `unrouted`, a durable
/// subscription into `durable`, and dead-lettering into `dead`.
async fn declare_routes(node: &Server, user: &str) -> Result<()> {
    let mut client = amqp_as(node, user).await?;
    for queue in ["bound", "unrouted", "dead"] {
        client.declare(queue).await?;
    }
    client
        .declare_with(
            "dying",
            &[
                ("x-message-ttl", "0"),
                ("x-dead-letter-exchange", ""),
                ("x-dead-letter-routing-key", "dead"),
            ],
        )
        .await?;
    for line in [
        "exchange declare x --arg alternate-exchange=amq.fanout",
        "exchange bind amq.fanout unrouted",
        "exchange bind amq.topic bound --key hr.#",
    ] {
        run_ok(node, line, &["--user", user, "--password", "p"])?;
    }
    let mut client = stomp_as(node, user)?;
    client.subscribe("0", "/topic/hr.*", "client", &DURABLE_HEADERS)?;
    client.send_with_receipt("DISCONNECT", &[], "")
}

/// Sends a message down each route.
async fn publish_on_all_routes(node: &Server, body: &str) -> Result<()> {
    let mut client = amqp_as(node, "admin").await?;
    client.enable_confirms().await?;
    for (exchange, key) in [("amq.topic", "hr.pay"), ("x", ""), ("", "dying")] {
        client.publish_to_exchange(exchange, key, body).await?;
        assert!(matches!(
            client.next().await?,
            amqp::Event::Confirm { is_stored: true, .. }
        ));
    }
    Ok(())
}

async fn await_suspended_route_count(node: &Server, expected: u32) -> Result<()> {
    until("the metric counts the suspended routes", async || {
        let metrics = watch::get_text(node, "/metrics")?;
        let lines = metrics
            .lines()
            .filter(|line| line.starts_with("mainstem_suspended_routes{"));
        let count: u32 = lines
            .filter_map(|line| line.rsplit(' ').next()?.parse::<u32>().ok())
            .sum();
        Ok((count == expected).then_some(()))
    })
    .await
}

fn first_bodies(node: &Server, queue: &str, count: usize) -> Result<Vec<String>> {
    let mut client = stomp_as(node, "admin")?;
    client.subscribe("0", &format!("/amq/queue/{queue}"), "auto", &[])?;
    client.next_bodies(count)
}

async fn suspend_and_resume(mut nodes: Vec<Server>, is_taken_over: bool) -> Result<()> {
    let last = nodes.len() - 1;
    declare_routes(&nodes[0], "guest").await?;
    reload(&nodes, REVOKING_RULES).await?;
    reload(&nodes, REVOKING_RULES).await?;
    assert_eq!(nodes[0].log().matches("no longer permitted").count(), 4);
    publish_on_all_routes(&nodes[last], "revoked").await?;
    if last == 0 {
        nodes[0].restart(Signal::KILL)?;
    }
    publish_on_all_routes(&nodes[0], "still revoked").await?;
    await_suspended_route_count(&nodes[last], 4).await?;
    assert_eq!(amqp_as(&nodes[0], "admin").await?.declare("dead").await?, 0);

    if is_taken_over {
        declare_routes(&nodes[0], "heir").await?;
    } else {
        reload(&nodes, PERMISSIVE_RULES).await?;
    }
    if last == 0 && is_taken_over {
        nodes[0].restart(Signal::KILL)?;
    }
    await_suspended_route_count(&nodes[last], 0).await?;
    publish_on_all_routes(&nodes[last], "resumed").await?;
    for queue in ["bound", "unrouted", "durable"] {
        assert_eq!(first_bodies(&nodes[0], queue, 1)?, ["resumed"], "{queue}");
    }
    assert_eq!(
        first_bodies(&nodes[0], "dead", 3)?,
        ["revoked", "still revoked", "resumed"]
    );
    Ok(())
}

#[tokio::test]
async fn routes_are_suspended_until_the_permission_returns() -> Result<()> {
    suspend_and_resume(vec![start(&config(PERMISSIVE_RULES))?], false).await
}

#[tokio::test]
async fn another_user_takes_over_suspended_routes() -> Result<()> {
    suspend_and_resume(vec![start(&config(PERMISSIVE_RULES))?], true).await
}

#[tokio::test]
async fn route_ownership_applies_on_every_node() -> Result<()> {
    suspend_and_resume(
        start_cluster_with(&mainstem_tests::binaries::broker()?, &config(PERMISSIVE_RULES))?,
        true,
    )
    .await
}

#[tokio::test]
async fn open_transactions_and_live_wildcards_follow_a_reload() -> Result<()> {
    let nodes = [start(&config(PERMISSIVE_RULES))?];
    let node = &nodes[0];
    let mut by_amqp = amqp_as(node, "guest").await?;
    let mut by_stomp = stomp_as(node, "guest")?;
    by_stomp.send_with_receipt("BEGIN", &[("transaction", "t")], "")?;
    by_stomp.send_with_receipt(
        "SEND",
        &[("destination", "/queue/dead"), ("transaction", "t")],
        "late",
    )?;
    by_amqp.begin().await?;
    by_amqp.publish("dead", "late").await?;
    by_amqp.declare("dead").await?;
    let mut live = stomp_as(node, "guest")?;
    live.subscribe("0", "/topic/hr.*", "auto", &[])?;
    reload(&nodes, REVOKING_RULES).await?;

    assert!(
        by_amqp
            .commit()
            .await
            .unwrap_err()
            .to_string()
            .starts_with("ACCESS_REFUSED")
    );
    assert_denied(by_stomp.send_with_receipt("COMMIT", &[("transaction", "t")], ""));
    assert_eq!(amqp_as(node, "admin").await?.declare("dead").await?, 0);
    let mut admin = stomp_as(node, "admin")?;
    admin.put("/topic/hr.pay", "denied")?;
    admin.put("/topic/hr.news", "allowed")?;
    assert_eq!(live.message()?.body, "allowed");
    assert_denied(live.subscribe("1", "/topic/hr.*", "auto", &DURABLE_HEADERS));
    Ok(())
}

#[track_caller]
fn assert_denied(outcome: Result<()>) {
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("permission denied"), "{error}");
}

#[test]
fn stomp_creates_no_queue_without_configure() -> Result<()> {
    let node = start(&config("configure: { allow: [] }"))?;
    let guest = || stomp_as(&node, "guest");
    run_ok(&node, "queue declare there", &[])?;
    guest()?.put("/queue/there", "allowed")?;
    assert_denied(guest()?.put("/queue/new", ""));
    for (destination, extra_headers) in [
        ("/queue/new", &[][..]),
        ("/exchange/amq.fanout", &[]),
        ("/topic/a", &DURABLE_HEADERS[..1]),
    ] {
        assert_denied(guest()?.subscribe("0", destination, "auto", extra_headers));
    }
    assert_denied(stomp_as(&node, "admin")?.put("/queue/amq.delay.64", ""));
    assert_eq!(run_json(&node, "queue ls")?.as_array().map(Vec::len), Some(1));
    Ok(())
}

#[tokio::test]
async fn a_policy_does_not_carry_dead_letters_past_a_deny_rule() -> Result<()> {
    let node = start(&config(REVOKING_RULES))?;
    let policy = r#"{"name": "p", "pattern": "^mine$", "definition": {"dead-letter-exchange": ""}}"#;
    let admin = async_nats::connect(node.nats_address()?.to_string()).await?;
    admin.request("$JS.API.AMQP.POLICY.SET", policy.into()).await?;
    let mut guest = amqp_as(&node, "guest").await?;
    guest.declare_with("mine", &[("x-message-ttl", "0")]).await?;
    for key in ["dead", "allowed"] {
        guest.declare(key).await?;
        guest.bind("mine", key).await?;
        guest.publish_to_exchange("amq.direct", key, key).await?;
    }
    assert_eq!(first_bodies(&node, "allowed", 1)?, ["allowed"]);
    assert_eq!(guest.declare("dead").await?, 0);
    Ok(())
}

#[test]
fn expensive_patterns_are_refused() -> Result<()> {
    let node = start("")?;
    run_ok(&node, "exchange declare t --type topic", &[])?;
    let key = format!("/exchange/t/{}b", "#.a.".repeat(60));
    let like = format!("h LIKE '%{}b%'", "a_".repeat(4_000));
    for (destination, selector, why) in [
        (&*key, "", "at most 32 words"),
        ("/topic/a", &*like, "too complex"),
    ] {
        let refused =
            Client::connect(address(&node)?)?.subscribe("0", destination, "auto", &[("selector", selector)]);
        assert!(refused.unwrap_err().to_string().contains(why));
    }
    Ok(())
}
