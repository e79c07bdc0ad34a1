//! `mainstem queue`, `mainstem exchange`, `mainstem policy` and `mainstem definitions`: queues, exchanges and bindings of an account.

pub mod args;
mod definitions;
mod exchange;
mod peek;
mod policy;
mod queue;

use anyhow::{Context as _, Result};
use serde_json::{Map, Value, json};

use super::{Server, escape};

/// Subject prefix of the broker's admin requests for queues and exchanges.
const PREFIX: &str = "$JS.API.AMQP.";

impl Server {
    /// Sends an admin request and returns the response's `data`. `account` is the value of `--account`.
    async fn amqp_request(&self, verb: &str, account: Option<&str>, mut request: Value) -> Result<Value> {
        request["account"] = json!(account);
        let responses = self.admin_request((PREFIX, verb), &request, Some(1)).await?;
        let response = responses.into_iter().next().context("no response")?;
        Ok(response["data"].clone())
    }

    /// Fetches every page of a list, and concatenates their `items` arrays.
    async fn list_all_pages(
        &self,
        verb: &str,
        account: Option<&str>,
        mut request: Value,
        items: &str,
    ) -> Result<Vec<Value>> {
        let mut all = Vec::new();
        loop {
            let mut page = self.amqp_request(verb, account, request.clone()).await?;
            if let Value::Array(page) = page[items].take() {
                all.extend(page);
            }
            match page["next"].take() {
                Value::Null => return Ok(all),
                next => request["after"] = next,
            }
        }
    }
}

fn arguments_table(arguments: Vec<(String, Value)>) -> Value {
    Value::Object(arguments.into_iter().collect::<Map<_, _>>())
}

/// Formats arguments as `name=value` pairs for a table cell.
fn arguments_cell(arguments: &Value) -> String {
    let arguments = arguments.as_object().into_iter().flatten();
    let pairs = arguments.map(|(name, value)| format!("{}={}", escape::text(name), escape::cell(value)));
    pairs.collect::<Vec<_>>().join(", ")
}

/// Lists the flags among `names` that are set in `item`, separated by commas.
fn flags_cell(item: &Value, names: &[&str]) -> String {
    let set = names.iter().filter(|name| item[**name] == true);
    let set = set.map(|name| name.replace('_', "-"));
    set.collect::<Vec<_>>().join(", ")
}
