//! Logins with OpenID Connect tokens.

mod expiry;
mod keys;
pub mod ports;
mod sign_on;
mod tokens;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use mainstem_tests::clients::Client;
use mainstem_tests::kafka;
use mainstem_tests::server::{Launch, Server};
use serde_json::json;

use self::ports::{Connection, PORTS};

const HOUR: Duration = Duration::from_secs(3_600);
/// The roles claim of a user that may use every port.
const APP: &[&str] = &["app"];

/// Starts a broker with these items of `auth.issuers`.
fn start(issuers: &str) -> Result<Server> {
    kafka::start(&format!(
        "
reload_interval: 100ms
auth:
  issuers: [{issuers}]
  accounts: [{{name: shop}}, {{name: bank}}]
  users: [{{name: ann, password: secret, admin_role: administrator}}]
  roles:
    - {{name: app, admin_role: viewer, permissions: {{}}}}
    - {{name: reader, permissions: {{publish: {{allow: []}}}}}}
"
    ))
}

/// Logs in over NATS with `token`, and checks that the broker refuses the login and logs `reason`.
async fn expect_refusal(server: &Server, token: &str, reason: &str) -> Result<()> {
    assert!(
        Connection::login(server, "nats", token).await.is_err(),
        "{reason}"
    );
    server.await_log(reason).map(drop).with_context(|| server.log())
}

#[test]
fn stock_clients_log_in_with_the_tokens_of_a_real_provider() -> Result<()> {
    let node = Client::Node.program("oidc-provider")?;
    let launch = Launch::program(Path::new(node.get_program()), "issuer http")?;
    let provider = launch
        .args(node.get_args())
        .arg(json!({"shop": APP}).to_string())
        .start()?;
    let url = format!("http://{}", provider.logged_address("issuer http:")?);
    let server = start(&format!("{{name: corp, url: '{url}', audiences: [mainstem]}}"))?;
    let ports = PORTS
        .iter()
        .map(|(port, _)| Ok((port, server.address(port)?.port())));
    let ports = json!(ports.collect::<Result<BTreeMap<_, _>>>()?).to_string();
    let arguments = [&*format!("{url}/token"), "shop", "shop-password", &ports].map(str::to_owned);
    let checks = ["nats", "mqtt", "amqp", "stomp", "kafka", "http"];
    Client::Python
        .run_checks("tokens", &arguments, &checks)
        .with_context(|| server.log())
}
