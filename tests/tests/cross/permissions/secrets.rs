//! Checks that OIDC tokens are never stored or shown, and that APIs show a token's user by name, not as its serialized identity.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::issuer::Issuer;
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::Nats;
use mainstem_tests::watch;
use serde_json::json;

use super::rules::Case;
use crate::cross::brokers::{ADMIN, Brokers};

const GRANT_MARKER: &str = "$oidc?";

pub struct Secrets {
    /// The encoded JWT header that starts all of the issuer's tokens, used to detect a leaked token.
    token_marker: String,
}

impl Secrets {
    pub fn new(issuer: &Issuer) -> Self {
        let token = issuer.token("", &[], Duration::ZERO);
        Self {
            token_marker: token.split('.').take(1).collect(),
        }
    }

    pub fn check_logs(&self, brokers: &Brokers) -> Result<()> {
        self.check(
            (0..brokers.node_count()).map(|node| (format!("log of n{node}"), brokers.server(node).log())),
        )
    }

    /// Checks for leaked tokens in every API's listings, and in the details of the resources that the users of `cases` created.
    pub fn check_lists<'a>(
        &self,
        brokers: &Brokers,
        cases: impl Iterator<Item = &'a Case<'a>>,
    ) -> Result<()> {
        let admin = brokers.endpoint(0, ADMIN);
        let mut nats = Nats::connect(&admin)?;
        let console = brokers.http("console", &admin)?;
        let management = brokers.http("management", &admin)?;
        // These endpoints return stream configurations as stored, including the owner's identity, so that
        // clients can send them back.
        let raw = nats.call("STREAM.LIST", &json!({}))?.to_string()
            + &watch::get_text(brokers.server(0), "/jsz?consumers=1&config=1")?;
        ensure!(
            !raw.contains(&self.token_marker),
            "a configuration holds a token: {raw}"
        );
        let mut pages = Vec::new();
        let lists = "overview audit streams topics queues exchanges bindings connections mqtt/sessions consumers groups";
        for list in lists.split(' ') {
            let page = console.get(&format!("/api/v1/{list}?limit=1000"))?;
            pages.push((list.to_owned(), page.ok()?.to_string()));
        }
        for path in ["/api/definitions", "/api/queues", "/api/connections"] {
            pages.push((path.to_owned(), management.get(path)?.ok()?.to_string()));
        }
        for path in ["/connz?auth=1", "/metrics"] {
            pages.push((path.to_owned(), watch::get_text(brokers.server(0), path)?));
        }
        for name in cases.map(|case| &case.permitted_name) {
            // Ignore the response status, because each test case creates only some of these resource types.
            for item in ["stream", "topic", "queue", "exchange", "mqtt/session", "group"] {
                let path = format!("/api/v1/{item}?name={name}");
                pages.push((path.clone(), console.get(&path)?.text()));
            }
        }
        self.check(pages.into_iter())
    }

    pub fn check_files(&self, brokers: &Brokers) -> Result<()> {
        let find = |text: &str| -> Result<String> {
            let directories = (0..brokers.node_count()).map(|node| brokers.server(node).dir());
            let mut grep = Command::new("grep");
            let found = grep.args(["-rlF", "-e", text]).args(directories).timed_output()?;
            Ok(String::from_utf8(found.stdout)?)
        };
        ensure!(
            !find(GRANT_MARKER)?.is_empty(),
            "the search does not see stored rows"
        );
        let files = find(&self.token_marker)?;
        ensure!(files.is_empty(), "a token is stored in {files}");
        Ok(())
    }

    fn check(&self, pages: impl Iterator<Item = (String, String)>) -> Result<()> {
        let mut leaks = Vec::new();
        for (name, text) in pages {
            for marker in [GRANT_MARKER, &self.token_marker] {
                let excerpt = |(at, _): (usize, &str)| {
                    let before = text[..at].rsplit(['\n', '{']).next().unwrap_or_default();
                    format!("{name}: {before}{marker}")
                };
                leaks.extend(text.match_indices(marker).map(excerpt));
            }
        }
        ensure!(leaks.is_empty(), "{}", leaks.join("\n"));
        Ok(())
    }
}
