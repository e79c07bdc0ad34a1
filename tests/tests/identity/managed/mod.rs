//! Users, roles, accounts, quotas and revocations that are managed through the admin API and the CLI.

mod api;
mod cli;
mod cluster;
mod hashes;

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Endpoint, Nats, Protocol, retry};
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{kafka, watch};
use serde_json::{Value, json};

use crate::management::support::{Api, json_contains};

/// Returns the test configuration. Passwords equal user names, and `limited` administers account `A` with access to `app.>` only.
fn config() -> Value {
    let own = json!({"allow": ["app.>"], "deny": ["app.secret"]});
    json!({"auth": {
        "accounts": [{"name": "A"}, {"name": "B"}],
        "roles": [{"name": "reader", "permissions": {"publish": {"allow": []}}}],
        "users": [
            {"name": "sys", "password": "sys", "account": "$SYS"},
            {"name": "admin", "password": "admin", "account": "A", "admin_role": "administrator"},
            {"name": "operator", "password": "operator", "account": "A", "admin_role": "operator"},
            {"name": "limited", "password": "limited", "account": "A", "admin_role": "administrator",
             "permissions": {"publish": own, "subscribe": own}},
            {"name": "other", "password": "other", "account": "B", "admin_role": "administrator"},
        ],
    }})
}

fn start(config: &Value) -> Result<Server> {
    let server = kafka::start(&config.to_string())?;
    await_ready(&server).map(|()| server)
}

fn await_ready(server: &Server) -> Result<()> {
    retry(WAIT_TIMEOUT, || watch::get_text(server, "/readyz")).map(drop)
}

/// An admin API client that is logged in as one user.
struct Admin(Api);

impl Admin {
    fn new(server: &Server, user: &str) -> Result<Self> {
        Ok(Self(Api::new(server)?.login(user)))
    }

    /// Sends a request such as `PUT users/ann`, which must succeed.
    fn send(&self, request: &str, body: &Value) -> Result<Value> {
        let (method, path) = request.split_once(' ').context("no method")?;
        let response = self.0.0.json(method, &format!("/api/v1/{path}"), body)?;
        response.ok().with_context(|| format!("{request} {body}"))
    }

    /// Sends a write request to the admin API, and checks that every node confirmed the change.
    fn change(&self, request: &str, body: &Value) -> Result<()> {
        let response = self.send(request, body)?;
        ensure!(response == json!({"missing": []}), "{request}: {response}");
        Ok(())
    }

    fn expect(&self, path: &str, expected: &Value) -> Result<()> {
        let found = self.0.get(path)?;
        ensure!(
            json_contains(&found, expected),
            "{path}: expected {expected} in {found}"
        );
        Ok(())
    }

    fn expect_refusal(&self, request: &str, body: &Value, status: u16, reason: &str) -> Result<()> {
        let error = self
            .send(request, body)
            .err()
            .with_context(|| format!("{request} {body} succeeded"))?;
        let error = error.root_cause().to_string();
        ensure!(
            error.starts_with(&format!("HTTP {status}")) && error.contains(reason),
            "{request} {body}: expected {status} with {reason:?}, but got {error}"
        );
        Ok(())
    }

    fn names(&self, path: &str) -> Result<Vec<String>> {
        let page = self.0.get(path)?;
        let items = page["items"].as_array().context("no items")?;
        Ok(items
            .iter()
            .filter_map(|item| Some(item["name"].as_str()?.to_owned()))
            .collect())
    }
}

/// Logs in over NATS, which a node without streams serves too.
fn login_with(server: &Server, user: &str, password: &str) -> Result<Nats> {
    Nats::connect(&Endpoint {
        addresses: [server.nats_address()?; Protocol::ALL.len()],
        gateway: None,
        user: user.to_owned(),
        password: password.to_owned(),
        replicas: 1,
        timeout: WAIT_TIMEOUT,
    })
}

fn login(server: &Server, user: &str) -> Result<Nats> {
    login_with(server, user, user)
}

/// Requires an operation to fail with an error that contains `reason`.
fn expect_error<T>(result: Result<T>, reason: &str) -> Result<()> {
    let error = format!(
        "{:#}",
        result.err().with_context(|| format!("no error: {reason}"))?
    );
    ensure!(error.contains(reason), "expected {reason:?}, but got {error}");
    Ok(())
}

const BAD_LOGIN: &str = "Authorization Violation";
const NO_PERMISSION: &str = "Permissions Violation";
