//! `mainstem queue`, `mainstem exchange`, `mainstem policy` and `mainstem definitions`: queues, exchanges and bindings of an account.

pub mod args;
mod definitions;
mod exchange;
mod peek;
mod policy;
mod queue;

use anyhow::Result;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::response::WithJson;
use super::{Server, escape};

/// Subject prefix of the broker's admin requests for queues and exchanges.
const PREFIX: &str = "$JS.API.AMQP.";

/// AMQP arguments, whose names and types are the user's.
type Arguments = Map<String, Value>;

/// A page of any list.
#[derive(Deserialize)]
#[serde(bound = "T: DeserializeOwned")]
struct Page<T> {
    #[serde(
        rename = "queues",
        alias = "exchanges",
        alias = "bindings",
        alias = "policies"
    )]
    items: Vec<WithJson<T>>,
    /// The cursor of the next page.
    next: Option<Value>,
}

impl Server {
    /// Sends an admin request and returns the response's `data`. `account` is the value of `--account`.
    async fn amqp_request<T: DeserializeOwned>(
        &self,
        verb: &str,
        account: Option<&str>,
        mut request: Value,
    ) -> Result<T> {
        request["account"] = json!(account);
        // An import goes on after a denied definition.
        self.unless_denied(PREFIX, self.admin_data((PREFIX, verb), &request))
            .await
    }

    /// Sends a change, and reports `success`.
    async fn amqp_change(
        &self,
        verb: &str,
        account: Option<&str>,
        request: Value,
        success: &str,
    ) -> Result<()> {
        let done: Value = self.amqp_request(verb, account, request).await?;
        self.report_success(&done, success)
    }

    /// Fetches every page of a list.
    async fn list_all_pages<T: DeserializeOwned>(
        &self,
        verb: &str,
        account: Option<&str>,
        mut request: Value,
    ) -> Result<Vec<WithJson<T>>> {
        let mut all = Vec::new();
        loop {
            let page: Page<T> = self.amqp_request(verb, account, request.clone()).await?;
            all.extend(page.items);
            match page.next {
                None => return Ok(all),
                Some(next) => request["after"] = next,
            }
        }
    }
}

/// Formats arguments as `name=value` pairs for a table cell.
fn arguments_cell(arguments: &Arguments) -> String {
    let pairs = arguments
        .iter()
        .map(|(name, value)| format!("{}={}", escape::text(name), escape::cell(value)));
    pairs.collect::<Vec<_>>().join(", ")
}

/// Lists the flags that are set, separated by commas.
fn flags_cell(flags: &[(&str, bool)]) -> String {
    let set = flags.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| *name);
    set.collect::<Vec<_>>().join(", ")
}
