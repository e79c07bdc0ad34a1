//! A client of the admin API.

use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::{Endpoint, Protocol, retry};
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{binaries, http};
use serde_json::{Value, json};

/// Admin API client. Its methods take paths relative to `/api/v1/`.
pub struct Api(pub http::Client);

impl Api {
    pub fn new(server: &Server) -> Result<Self> {
        http::Client::for_api(server, "console").map(Self)
    }

    /// Returns a client authenticated as `user`, whose password equals its name.
    pub fn login(&self, user: &str) -> Self {
        Self(self.0.login(user, user))
    }

    pub fn get(&self, path: &str) -> Result<Value> {
        self.call("GET", path)
    }

    pub fn call(&self, method: &str, path: &str) -> Result<Value> {
        self.0
            .send(method, &format!("/api/v1/{path}"), b"")?
            .ok()
            .with_context(|| format!("{method} {path}"))
    }

    pub fn create(&self, path: &str, body: &Value) -> Result<()> {
        self.0
            .json("POST", &format!("/api/v1/{path}"), body)?
            .ok()
            .map(drop)
            .with_context(|| format!("{path} {body}"))
    }

    /// Sends a request that must fail with an error message, and returns its HTTP status.
    pub fn refusal_status(&self, method: &str, path: &str, body: &Value) -> Result<u16> {
        let response = self.0.json(method, &format!("/api/v1/{path}"), body)?;
        ensure!(
            response.json()?["error"].is_string(),
            "{method} {path}: {} {}",
            response.status,
            response.text()
        );
        Ok(response.status)
    }

    /// Waits until the response includes `expected` (see [`json_contains`]), and returns it.
    pub fn await_matching(&self, path: &str, expected: &Value) -> Result<Value> {
        retry(WAIT_TIMEOUT, || {
            let found = self.get(path)?;
            ensure!(
                json_contains(&found, expected),
                "{path}: expected {expected} in {found}"
            );
            Ok(found)
        })
    }

    /// Waits until the items listed at `path` have exactly these names, in this order.
    pub fn await_names(&self, path: &str, names: &[&str]) -> Result<Value> {
        self.await_matching(
            path,
            &json!({"items": Value::from_iter(names.iter().map(|name| json!({"name": name})))}),
        )
    }
}

/// Compares JSON values recursively, allowing objects in `found` to have extra fields.
pub fn json_contains(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(fields)) => fields
            .iter()
            .all(|(name, value)| found.get(name).is_some_and(|found| json_contains(found, value))),
        (Value::Array(found), Value::Array(items)) => {
            found.len() == items.len()
                && found
                    .iter()
                    .zip(items)
                    .all(|(found, item)| json_contains(found, item))
        }
        _ => found == expected,
    }
}

pub fn endpoint(server: &Server, user: &str) -> Result<Endpoint> {
    let mut addresses = [server.nats_address()?; 5];
    for protocol in Protocol::ALL {
        addresses[protocol as usize] = server.address(protocol.name())?;
    }
    Ok(Endpoint {
        addresses,
        gateway: None,
        user: user.to_owned(),
        password: user.to_owned(),
        replicas: 1,
        timeout: WAIT_TIMEOUT,
    })
}

/// Runs a client command in the server's directory.
pub fn cli(server: &Server, arguments: &[&str]) -> Result<Output> {
    Ok(Command::new(std::fs::canonicalize(binaries::broker()?)?)
        .args(arguments)
        .args(["--server", &format!("nats://{}", server.nats_address()?)])
        .current_dir(server.dir())
        .stdin(Stdio::null())
        .timed_output()?)
}

pub fn percent_encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Returns a string field of the page's first item, percent-encoded for a query.
pub fn first_item_field(page: &Value, field: &str) -> Result<String> {
    page["items"][0][field]
        .as_str()
        .map(percent_encode)
        .with_context(|| format!("no {field} in {page}"))
}
