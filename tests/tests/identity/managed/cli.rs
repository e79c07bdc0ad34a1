//! Tests the commands `mainstem user`, `role`, `account`, `quota` and `revocation`.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::{Client as _, Message};
use mainstem_tests::server::Server;
use mainstem_tests::{binaries, http};
use serde_json::{Value, json};

use super::{BAD_LOGIN, NO_PERMISSION, config, expect_error, login, login_with, start};
use crate::certificates::CertificateAuthority;
use crate::management::support::json_contains;

pub(super) struct Cli {
    url: String,
    user: &'static str,
    ca_file: Option<PathBuf>,
}

impl Cli {
    pub(super) fn new(server: &Server, user: &'static str) -> Result<Self> {
        Ok(Self {
            url: format!("http://{}", http::Client::for_api(server, "console")?.address),
            user,
            ca_file: None,
        })
    }

    pub(super) fn run(&self, line: &str, input: &str) -> Result<Output> {
        let mut child = Command::new(binaries::broker()?.canonicalize()?)
            .args(line.split(' '))
            .args(["--url", &self.url])
            .envs([("NATS_USER", self.user), ("NATS_PASSWORD", self.user)])
            .envs(self.ca_file.iter().map(|file| ("NATS_CA", file)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .timed_spawn()?;
        child
            .stdin
            .take()
            .context("no standard input")?
            .write_all(input.as_bytes())?;
        Ok(child.wait_with_output()?)
    }

    /// Runs a command that must exit with `code`, and print `text` on stdout or stderr.
    fn expect(&self, line: &str, input: &str, code: i32, text: &str) -> Result<()> {
        let output = self.run(line, input)?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.code() == Some(code) && printed.contains(text),
            "{line}: {} {printed}",
            output.status
        );
        Ok(())
    }

    fn ok(&self, line: &str) -> Result<()> {
        self.expect(line, "", 0, "")
    }

    fn expect_json(&self, line: &str, expected: &Value) -> Result<()> {
        let output = self.run(&format!("{line} --json"), "")?;
        let found = serde_json::from_slice(&output.stdout).with_context(|| format!("{line}: {output:?}"))?;
        ensure!(
            json_contains(&found, expected),
            "{line}: expected {expected} in {found}"
        );
        Ok(())
    }
}

#[test]
fn the_commands_manage_a_broker_over_tls() -> Result<()> {
    let issuer = Issuer::start()?;
    let authority = CertificateAuthority::new()?;
    let mut config = config();
    config["auth"]["issuers"] =
        json!([{"name": "corp", "url": issuer.url(), "audiences": ["mainstem"], "account": "A"}]);
    config["console"] = json!({"tls": {"timeout": "1m", "cert_file": authority.path("server.pem"), "key_file": authority.path("server.key")}});
    let server = start(&config)?;
    let port = server.address("console")?.port();
    let sys = Cli {
        url: format!("https://localhost:{port}"),
        user: "sys",
        ca_file: Some(authority.path("ca.pem")),
    };
    let message = Message::new("m");

    sys.ok("account create shop --max-connections 10 --max-payload 1KiB")?;
    sys.expect("account create shop", "", 1, "already exists (409)")?;
    sys.ok("account update shop --max-connections none --messages-per-second 500")?;
    let shop = json!({"max_connections": null, "max_payload": 1024, "quota": {"messages_per_second": 500}});
    sys.expect_json("account info shop", &shop)?;
    sys.ok("role create app --account shop --allow publish=a.> --deny publish=a.secret")?;
    sys.expect(
        "role update app --account shop --deny publish=a,b",
        "",
        64,
        "repeat the flag",
    )?;
    sys.ok(r"role update app --account shop --allow publish=a.> --allow publish=b --allow publish=c\,d")?;
    let rules = json!({"publish": {"allow": ["a.>", "b", "c,d"], "deny": ["a.secret"]}});
    sys.expect_json("role info app --account shop", &json!({"permissions": rules}))?;

    sys.expect("user create ann", "ann\n", 1, "must name the account")?;
    sys.expect("user create ann --account shop", "", 64, "the password is empty")?;
    sys.expect("user create ann --account shop --role app", "ann\n", 0, "")?;
    login(&server, "ann")?.publish("b", &message)?;
    sys.expect("user check ann publish b --account shop", "", 0, "allowed: ")?;
    sys.expect(
        "user check ann publish a/secret --resource mqtt-topic --account shop",
        "",
        1,
        "denied: ",
    )?;
    sys.expect(
        "user update ann --new-password --admin-role viewer",
        "tulip\n",
        0,
        "",
    )?;
    expect_error(login(&server, "ann"), BAD_LOGIN)?;
    login_with(&server, "ann", "tulip")?.publish("b", &message)?;
    sys.ok("user update ann --account A --full-access")?;
    let access = json!([{"account": "A", "full_access": true}, {"account": "shop", "roles": ["app"]}]);
    sys.expect_json(
        "user info ann",
        &json!({"admin_role": "viewer", "access": access}),
    )?;
    sys.expect("user info ann", "", 0, "access[shop].roles")?;
    sys.expect(
        "user ls --account shop",
        "",
        0,
        "NAME  SOURCE   ACCOUNT  ADMIN ROLE\nann   managed  shop     viewer\n",
    )?;
    sys.ok("user rm-access ann --account A")?;
    sys.ok("user update ann --no-roles")?;
    expect_error(
        login_with(&server, "ann", "tulip")?.publish("b", &message),
        NO_PERMISSION,
    )?;

    sys.ok("quota update user ann --account shop --bytes-per-second 1MiB")?;
    sys.ok("quota update user ann --account shop --messages-per-second 7")?;
    sys.expect("quota ls --search ann", "", 0, "messages_per_second=7")?;
    sys.expect_json(
        "quota info user ann --account shop",
        &json!({"quota": {"bytes_per_second": 1 << 20}}),
    )?;
    sys.ok("quota rm account --account shop")?;
    sys.ok("revocation create corp:kim --account A")?;
    sys.expect_json("revocation ls", &json!([{"user": "corp:kim"}]))?;
    sys.ok("revocation rm corp:kim --account A")?;

    sys.ok("role rm app --account shop")?;
    sys.expect("account rm shop", "", 1, "use force")?;
    sys.expect_json("user rm ann", &json!({"missing": []}))?;
    sys.ok("account rm shop")?;
    sys.expect("user ls --file users.txt", "", 64, "--file does not apply")?;
    let at = |url: String, ca_file| Cli {
        url,
        ca_file,
        user: "sys",
    };
    at(sys.url.clone(), None).expect("user ls", "", 69, "cannot connect")?;
    at(format!("https://sys:tulip@localhost:{port}"), None).expect(
        "user ls",
        "",
        1,
        "without credentials",
    )?;
    Cli {
        user: "nobody",
        ..sys
    }
    .expect("user ls", "", 1, "(401)")
}
