//! The commands that run the admin API's operations over a NATS connection. They need an `admin_role`, as that API does.

pub mod connection;
pub mod flow;
pub mod group;
pub mod schema;
mod scrub;

use std::collections::{BTreeSet, HashSet};
use std::fmt::Display;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use async_nats::StatusCode;
use clap::Args;
use futures_util::StreamExt as _;
use mainstem_admin_api::paging::MAX_LIMIT;
use mainstem_admin_api::verbs::Verb;
use mainstem_admin_api::verbs::admin::{CONTINUED_HEADER, Envelope, PREFIX};
use mainstem_admin_api::{ListQuery, Page};
use mainstem_core::config::ADMIN_INBOX_PREFIX;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Server, errln, escape, output, print};

/// Maximum size of an admin request. The broker does not respond to larger requests.
const MAX_REQUEST_BYTES: usize = 256 << 10;
const UNSUPPORTED: &str =
    "the server does not support this command: it is not Mainstem, or runs an earlier release";

/// The flags of every `ls`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only those that contain this text, in any case
    #[arg(long, value_name = "text", default_value = "", hide_default_value = true)]
    search: String,
    /// Only the first so many
    #[arg(long, short = 'n', value_name = "count", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
}

#[derive(Debug, Deserialize, thiserror::Error)]
#[error("{description}")]
struct Refusal {
    /// The HTTP status that the admin API would return.
    code: Option<u16>,
    /// The JetStream error code. Set if the server does not know the admin subject, so that its JetStream API answered.
    err_code: Option<u64>,
    description: String,
}

/// A resource that an `ls` command prints as one table row.
trait Row: Serialize {
    const TITLES: &[&str];

    /// Returns the name or ID that identifies this resource in a listing.
    fn key(&self) -> &str;

    fn cells(&self) -> Vec<String>;
}

/// Sends the admin requests of one CLI command over NATS.
struct Api<'a> {
    server: &'a Server,
    account: Option<String>,
}

impl Api<'_> {
    async fn request<V: Verb>(&self, verb: &V) -> Result<V::Response> {
        #[derive(Deserialize)]
        struct Response {
            #[serde(default)]
            data: Value,
            error: Option<Refusal>,
        }
        let response = self.exchange(V::NAME, json!(verb)).await?;
        let response: Response = serde_json::from_slice(&response).context("invalid response")?;
        match response.error {
            Some(refusal) if refusal.err_code.is_some() => bail!(UNSUPPORTED),
            Some(refusal) => Err(refusal.into()),
            None => V::Response::deserialize(response.data).context("invalid response"),
        }
    }

    /// Sends a request, and joins the parts of its response.
    async fn exchange(&self, verb: &str, params: Value) -> Result<Vec<u8>> {
        let Server { client, timeout, .. } = self.server;
        let max_payload = client.server_info().max_payload;
        let body = json!(Envelope {
            account: self.account.clone(),
            max_payload: Some(max_payload),
            params
        })
        .to_string();
        let max_bytes = max_payload.min(MAX_REQUEST_BYTES);
        ensure!(
            body.len() <= max_bytes,
            "the request has {} bytes, and at most {max_bytes} can be sent over NATS: use the admin API",
            body.len()
        );
        // A user who has only an admin role may subscribe to no other inboxes.
        let inbox = client.new_inbox().replacen("_INBOX.", ADMIN_INBOX_PREFIX, 1);
        let mut parts = client.subscribe(inbox.clone()).await?;
        client
            .publish_with_reply(format!("{PREFIX}{verb}"), inbox, body.into())
            .await?;
        let mut response = Vec::new();
        loop {
            let part = tokio::time::timeout(*timeout, parts.next()).await.map_err(|_| {
                    anyhow!("no response to {PREFIX}{verb} within {timeout:?} (--timeout): the server is not Mainstem, or is busy and may still apply a change")
                })?.context("the connection was closed")?;
            ensure!(part.status != Some(StatusCode::NO_RESPONDERS), UNSUPPORTED);
            response.extend_from_slice(&part.payload);
            if part
                .headers
                .is_none_or(|headers| headers.get(CONTINUED_HEADER).is_none())
            {
                return Ok(response);
            }
        }
    }

    /// Fetches all pages of a list with `fetch`, and prints them.
    async fn list<T: Row>(
        &self,
        args: &ListArgs,
        sort: &str,
        fetch: impl AsyncFn(ListQuery) -> Result<Page<T>>,
    ) -> Result<()> {
        let limit = args.limit.map_or(usize::MAX, |limit| limit as usize);
        let mut items = Vec::new();
        let mut seen = HashSet::new();
        let mut missing = BTreeSet::new();
        let mut offset = 0;
        loop {
            let count = MAX_LIMIT.min(limit - offset);
            let query = ListQuery {
                search: args.search.clone(),
                sort: sort.to_owned(),
                offset,
                limit: Some(count),
            };
            let page = fetch(query).await?;
            let page_items = page.items.into_iter();
            items.extend(page_items.filter(|item| seen.insert(item.key().to_owned())));
            missing.extend(page.missing);
            offset += count;
            let wanted = page.total.min(limit);
            if offset >= wanted {
                if offset > count && items.len() != wanted {
                    warn("the list changed while its pages were read, so items may be missing");
                }
                break;
            }
        }
        for node in missing {
            warn(&format!(
                "node {node:?} did not answer, so its items or counts are missing"
            ));
        }
        if self.server.as_json {
            return print::json(&items);
        }
        table(T::TITLES, items.iter().map(Row::cells))
    }

    /// Requests one resource, and prints it as JSON with `--json`, or else with the `show` callback.
    async fn show<V: Verb>(
        &self,
        verb: &V,
        show: impl FnOnce(&V::Response) -> Result<()>,
    ) -> Result<V::Response> {
        let item = self.request(verb).await?;
        if self.server.as_json {
            print::json(&item)?;
        } else {
            show(&item)?;
        }
        Ok(item)
    }

    /// Sends a request that returns no data. On success, prints `line`, or the request with `--json`.
    async fn change(&self, verb: &impl Verb<Response = ()>, line: &str) -> Result<()> {
        self.request(verb).await?;
        self.server.report_success(verb, line)
    }
}

fn table(titles: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Result<()> {
    print::table(&mut output::stdout(), titles, rows.collect())
}

/// Prints a table after a blank line, unless it has no rows.
fn section(titles: &[&str], rows: impl ExactSizeIterator<Item = Vec<String>>) -> Result<()> {
    if rows.len() == 0 {
        return Ok(());
    }
    output::print("\n")?;
    table(titles, rows)
}

/// Formats a value for a table; one that is absent or empty becomes `-`.
pub(crate) fn or_dash(value: Option<impl Display>) -> String {
    let text = value.map(|value| value.to_string());
    text.filter(|text| !text.is_empty())
        .unwrap_or_else(|| "-".to_owned())
}

pub(crate) fn joined(items: impl IntoIterator<Item = impl Display>) -> String {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    or_dash(Some(items.join(", ")))
}

/// Reports the outcome of a change on standard error.
pub(crate) fn note(line: &str) -> Result<()> {
    errln!("{}", escape::text(line));
    Ok(())
}

pub(crate) fn warn(line: &str) {
    errln!("warning: {}", escape::text(line));
}

/// Warns about each of `subjects` that looks like an MQTT filter.
pub(crate) fn warn_of_mqtt_filters<'a>(subjects: impl IntoIterator<Item = &'a String>) {
    for subject in subjects {
        if let Some(warning) = mainstem_core::address::mqtt_filter_warning(subject) {
            warn(&warning);
        }
    }
}
