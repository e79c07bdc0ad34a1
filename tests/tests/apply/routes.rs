//! Routes of every kind outlive the user who applied them, with no more than its last permissions.

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::{Client as _, Message, Nats, Protocol, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::{Value, json};

use super::Cli;
use crate::cross::brokers::{ADMIN, Brokers, administrator};

const ROUTES: &str = "
streams:
  - name: origin
    subjects: [in]
    subject_transform: {src: in, dest: renamed}
    republish: {src: renamed, dest: out.origin}
  - {name: copy, sources: [{name: origin}]}
  - {name: republished, subjects: [out.origin]}
  - {name: forwarded, subjects: [out.ledger]}
topics:
  - {name: ledger, partitions: 1, config: {mainstem.from: paid.>, mainstem.to: out.ledger}}
  - {name: letters, partitions: 1, config: {errors.deadletterqueue.group.enable: true}}
groups: [{name: workers, config: {errors.deadletterqueue.topic.name: letters}}]
exchanges: [{name: x, type: direct, arguments: {alternate-exchange: amq.fanout}}]
policies: [{name: p, pattern: ^expiring$, definition: {dead-letter-exchange: '', dead-letter-routing-key: expired}}]
queues:
  - {name: invoices}
  - {name: dead}
  - {name: expired}
  - {name: expiring, arguments: {x-message-ttl: 0}}
  - {name: dying, arguments: {x-message-ttl: 0, x-dead-letter-exchange: '', x-dead-letter-routing-key: dead}}
bindings: [{exchange: amq.topic, queue: invoices, key: 'paid.#'}]
";
/// The number of routes in [`ROUTES`].
const ROUTE_COUNT: usize = 10;

fn config(more: &[Value]) -> Value {
    let system = json!({"name": "sys", "password": "sys", "account": "$SYS"});
    let users = [&[administrator(), system], more].concat();
    json!({"auth": {"users": users}})
}

/// An administrator named `ci`, who may not subscribe to `denied`.
fn configured_ci(denied: &str) -> Value {
    json!({"name": "ci", "password": "ci", "admin_role": "administrator", "permissions": {"subscribe": {"deny": [denied]}}})
}

fn start(nodes: usize, more: &[Value]) -> Result<Brokers> {
    Brokers::start(nodes, &config(more))
}

fn cli(brokers: &Brokers, user: &str) -> Result<Cli> {
    Ok(Cli::new(brokers.server(0))?.login(user))
}

/// Runs a command as the administrator, with the password `ci` as its input, and returns all output.
fn run(brokers: &Brokers, line: &str) -> Result<String> {
    let outcome = cli(brokers, ADMIN)?.run(line, "ci\n")?;
    ensure!(outcome.code == Some(0), "{line}: {outcome:?}");
    Ok(outcome.stdout + &outcome.stderr)
}

fn create_ci(brokers: &Brokers) -> Result<String> {
    run(brokers, "user create ci --full-access --admin-role administrator")
}

fn get(brokers: &Brokers, node: usize, path: &str) -> Result<Value> {
    let api = brokers.http("console", &brokers.endpoint(node, ADMIN))?;
    api.get(&format!("/api/v1/{path}"))?.ok()
}

/// Waits until every node has `count` routes in this state.
fn await_routes(brokers: &Brokers, state: &str, count: usize) -> Result<()> {
    (0..brokers.node_count()).try_for_each(|node| {
        retry(WAIT_TIMEOUT, || {
            let page = get(brokers, node, &format!("routes?state={state}"))?;
            ensure!(page["total"] == count, "{state} on node {node}: {page}");
            Ok(())
        })
    })
}

fn await_queue(brokers: &Brokers, queue: &str, count: usize) -> Result<()> {
    retry(WAIT_TIMEOUT, || {
        let page = get(brokers, 0, &format!("queues?search={queue}"))?;
        ensure!(page["items"][0]["counts"]["ready"] == count, "{page}");
        Ok(())
    })
}

fn publish_payment(brokers: &Brokers, node: usize) -> Result<()> {
    let mut mqtt = brokers.endpoint(node, ADMIN).connect(Protocol::Mqtt)?;
    mqtt.store("paid.eu", &Message::new("x"))
}

/// Sends a message down the routes through each node, and waits until each destination has `rounds` messages from each node.
fn check_routes_work(brokers: &Brokers, rounds: usize) -> Result<()> {
    for node in 0..brokers.node_count() {
        let endpoint = brokers.endpoint(node, ADMIN);
        publish_payment(brokers, node)?;
        Nats::connect(&endpoint)?.store("in", &Message::new("x"))?;
        for queue in ["dying", "expiring"] {
            endpoint
                .connect(Protocol::Amqp)?
                .send(queue, &Message::new("x"))?;
        }
    }
    let count = rounds * brokers.node_count();
    for queue in ["invoices", "dead", "expired"] {
        await_queue(brokers, queue, count)?;
    }
    let mut nats = Nats::connect(&brokers.endpoint(0, ADMIN))?;
    ["copy", "republished", "forwarded"]
        .iter()
        .try_for_each(|stream| {
            retry(WAIT_TIMEOUT, || {
                let info = nats.call(&format!("STREAM.INFO.{stream}"), &json!({}))?;
                ensure!(info["state"]["messages"] == count, "{info}");
                Ok(())
            })
        })
}

#[test]
fn routes_outlive_a_managed_user_on_every_node() -> Result<()> {
    let mut brokers = start(3, &[])?;
    create_ci(&brokers)?;
    cli(&brokers, "ci")?.apply(ROUTES, "")?;
    let said = run(&brokers, "user rm ci")?;
    assert_eq!(said.matches("continues").count(), ROUTE_COUNT, "{said}");
    ensure!(said.contains("amq.topic -> invoices (paid.#)"), "{said}");
    check_routes_work(&brokers, 1)?;

    // A later user of the name, who may do nothing, does not stop the routes.
    run(&brokers, "user create ci")?;
    brokers.restart()?;
    await_routes(&brokers, "orphaned", ROUTE_COUNT)?;
    check_routes_work(&brokers, 2)?;
    ensure!(
        !brokers.server(0).log().contains("is suspended"),
        "a false warning at startup"
    );
    cli(&brokers, ADMIN)?.expect(ROUTES, "--check", 0, "").map(drop)
}

#[test]
fn routes_outlive_a_configured_user_on_every_node() -> Result<()> {
    let user = json!({"name": "ci", "password": "ci", "admin_role": "administrator"});
    let mut brokers = start(3, &[user])?;
    cli(&brokers, "ci")?.apply(ROUTES, "")?;
    brokers.reload(&config(&[]))?;
    brokers.server(0).await_log("topic \"ledger\" continues")?;
    check_routes_work(&brokers, 1)?;
    brokers.restart()?;
    await_routes(&brokers, "orphaned", ROUTE_COUNT)?;
    check_routes_work(&brokers, 2)
}

#[test]
fn a_restart_can_remove_the_owner() -> Result<()> {
    let user = json!({"name": "ci", "password": "ci", "admin_role": "administrator"});
    let users = [user];
    let mut brokers = start(1, &users)?;
    cli(&brokers, "ci")?.apply(ROUTES, "")?;
    // A reload waits until the owners are on record.
    brokers.reload(&config(&users))?;
    std::fs::write(
        brokers.server(0).dir().join("mainstem.yaml"),
        config(&[]).to_string(),
    )?;
    brokers.restart()?;
    check_routes_work(&brokers, 1)
}

#[test]
fn a_suspended_route_stays_so_without_its_owner_and_with_a_namesake() -> Result<()> {
    let binding =
        "queues: [{name: invoices}]\nbindings: [{exchange: amq.topic, queue: invoices, key: 'paid.#'}]";
    let brokers = start(1, &[configured_ci("other")])?;
    cli(&brokers, "ci")?.apply(binding, "")?;
    for users in [&[configured_ci("paid.secret")][..], &[]] {
        brokers.reload(&config(users))?;
        await_routes(&brokers, "suspended", 1)?;
    }
    brokers.reload(&config(&[configured_ci("other")]))?;
    await_routes(&brokers, "suspended", 1)?;
    publish_payment(&brokers, 0)?;
    await_queue(&brokers, "invoices", 0)?;

    // The namesake can take the binding over, and then its own permissions apply.
    cli(&brokers, "ci")?.apply(binding, "")?;
    publish_payment(&brokers, 0)?;
    await_queue(&brokers, "invoices", 1)?;
    brokers.reload(&config(&[configured_ci("paid.secret")]))?;
    await_routes(&brokers, "suspended", 1)
}

#[test]
fn a_deleted_user_keeps_the_last_permissions_of_its_roles() -> Result<()> {
    let brokers = start(1, &[])?;
    let role = |denied: &str| {
        format!(
            "roles: [{{name: r, permissions: {{publish: {{allow: ['>']}}, subscribe: {{allow: ['>'], deny: [{denied}]}}}}}}]"
        )
    };
    let admin = cli(&brokers, ADMIN)?;
    admin.apply(&role("other"), "")?;
    run(&brokers, "user create ci --role r --admin-role administrator")?;
    let bindings = "
queues: [{name: invoices}]
bindings: [{exchange: amq.topic, queue: invoices, key: 'paid.#'}, {exchange: amq.topic, queue: invoices, key: 'hr.#'}]";
    cli(&brokers, "ci")?.apply(bindings, "")?;
    let plan = admin.expect(
        &role("hr.pay"),
        "",
        0,
        "(hr.#)\" in account \"$G\" will be suspended",
    )?;
    ensure!(!plan.contains("paid.#"), "{plan}");
    run(&brokers, "user rm ci")?;
    for denied in ["other", "paid.secret"] {
        admin.apply(&role(denied), "")?;
        let routes = &get(&brokers, 0, "routes")?["items"];
        assert_eq!(
            [&routes[0]["state"], &routes[1]["state"]],
            ["suspended", "orphaned"]
        );
    }
    Ok(())
}

#[test]
fn suspended_routes_are_named_and_are_drift_that_apply_resolves() -> Result<()> {
    let brokers = start(1, &[])?;
    let admin = cli(&brokers, ADMIN)?.env("CI", "ci");
    let user = "users: [{name: ci, password_env: CI, full_access: true, admin_role: administrator}]";
    admin.apply(user, "--set access")?;
    cli(&brokers, "ci")?.apply(ROUTES, "")?;
    let plan = admin.expect(
        "users: [{name: other}]",
        "--set access --prune",
        0,
        "topic \"ledger\"",
    )?;
    assert_eq!(plan.matches("continues").count(), ROUTE_COUNT, "{plan}");

    for (line, effect) in [
        ("route suspend ci", "is suspended"),
        ("route resume ci", "continues"),
        ("route suspend ci", "is suspended"),
    ] {
        let said = run(&brokers, line)?;
        assert_eq!(said.matches(effect).count(), ROUTE_COUNT, "{said}");
    }
    publish_payment(&brokers, 0)?;
    await_queue(&brokers, "invoices", 0)?;
    assert_eq!(
        run(&brokers, "route ls")?.matches("suspended").count(),
        ROUTE_COUNT
    );
    assert_eq!(get(&brokers, 0, "bindings")?["items"][0]["suspended"], true);
    let alarms = || Ok::<_, anyhow::Error>(get(&brokers, 0, "overview")?["alarms"].to_string());
    ensure!(alarms()?.contains("amq.topic -> invoices"), "{}", alarms()?);

    admin.expect(ROUTES, "--check", 2, "suspended")?;
    admin.apply(ROUTES, "")?;
    await_routes(&brokers, "active", ROUTE_COUNT)?;
    check_routes_work(&brokers, 1)?;
    ensure!(!alarms()?.contains("routes_suspended"), "{}", alarms()?);
    Ok(())
}

#[test]
fn commands_name_the_routes_that_they_suspend() -> Result<()> {
    let brokers = start(1, &[])?;
    create_ci(&brokers)?;
    cli(&brokers, "ci")?.apply(ROUTES, "")?;
    for (line, effect) in [
        ("user rm-access ci", "is suspended"),
        ("user update ci --full-access", "is active again"),
        ("user rm ci --suspend-routes", "is suspended"),
    ] {
        let said = run(&brokers, line)?;
        assert_eq!(said.matches(effect).count(), ROUTE_COUNT, "{line}: {said}");
    }
    let refusal = cli(&brokers, ADMIN)?.run("route suspend admin", "")?;
    ensure!(refusal.stderr.contains("no deleted user"), "{refusal:?}");
    Ok(())
}

#[test]
fn a_backup_has_the_deleted_owners() -> Result<()> {
    let [brokers, target] = [start(1, &[])?, start(1, &[])?];
    // The routes belong to the second user of the name.
    create_ci(&brokers)?;
    run(&brokers, "user rm ci")?;
    create_ci(&brokers)?;
    cli(&brokers, "ci")?.apply(ROUTES, "")?;
    run(&brokers, "user rm ci")?;
    // The record of a user that the target has deleted does not refuse the restore.
    run(&target, "user create gone")?;
    run(&target, "user rm gone")?;
    Nats::connect(&target.endpoint(0, ADMIN))?.call("STREAM.DELETE.ready", &json!({}))?;

    let directory = tempfile::tempdir()?;
    for (verb, brokers) in [("backup", &brokers), ("restore", &target)] {
        let output = std::process::Command::new(binaries::broker()?)
            .arg(verb)
            .arg(format!(
                "--server=nats://sys:sys@{}",
                brokers.server(0).nats_address()?
            ))
            .arg(directory.path().join("archive"))
            .timed_output()?;
        ensure!(output.status.success(), "{output:?}");
    }
    await_routes(&target, "orphaned", ROUTE_COUNT)?;
    check_routes_work(&target, 1)
}

#[test]
fn deleted_users_without_routes_are_forgotten() -> Result<()> {
    let brokers = start(1, &[])?;
    create_ci(&brokers)?;
    cli(&brokers, "ci")?.apply(ROUTES, "")?;
    run(&brokers, "user rm ci")?;
    let names = Vec::from_iter((0..1_100).map(|number| format!("leased-{number}")));
    let users = Vec::from_iter(names.iter().map(|name| json!({"name": name})));
    let admin = brokers.endpoint(0, ADMIN);
    brokers.change(&admin, "POST", "users", &json!({"users": users}))?;
    let deleted = brokers.http("management", &admin)?.json(
        "POST",
        "/api/users/bulk-delete",
        &json!({"users": names}),
    )?;
    ensure!(deleted.status == 204, "{}", deleted.text());
    brokers
        .server(0)
        .await_log("removed the records of 1100 deleted users")?;
    check_routes_work(&brokers, 1)
}
