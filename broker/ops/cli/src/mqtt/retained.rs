//! The `mainstem mqtt retained` command, which administers retained MQTT messages.

use std::io::Write as _;

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde_json::json;

use super::args::RetainedVerb;
use super::sort_key;
use crate::response::WithJson;
use crate::{Server, confirm, escape, output, print};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Retained {
    topic: String,
    account: String,
    qos: u8,
    time: String,
    bytes: u64,
    payload: Option<String>,
    is_cut: bool,
}

#[derive(Deserialize)]
struct Deleted {
    #[serde(default)]
    deleted: u64,
}

impl Retained {
    fn cells(&self) -> [String; 5] {
        [
            self.topic.clone(),
            self.account.clone(),
            self.qos.to_string(),
            self.time.clone(),
            print::bytes(&self.bytes.into()),
        ]
    }

    fn shown_payload(&self) -> String {
        let cut = if self.is_cut { " ..." } else { "" };
        format!("{}{cut}", print::or_dash(self.payload.as_ref()))
    }
}

impl Server {
    pub(super) async fn retained(&self, account: Option<&str>, verb: RetainedVerb) -> Result<()> {
        match verb {
            RetainedVerb::Ls { filter, payload } => {
                self.list_retained(&self.find_retained(account, &filter, payload).await?, payload)
            }
            RetainedVerb::Info { topic } => {
                let found = self.find_retained(account, &topic, true).await?;
                ensure!(
                    !found.is_empty(),
                    "topic {} has no retained message",
                    escape::text(&topic)
                );
                found.iter().try_for_each(|message| self.show_retained(message))
            }
            RetainedVerb::Rm { filter, force } => {
                let shown = escape::text(&filter);
                confirm(force, &format!("Delete the retained messages of {shown}"))?;
                let request = json!({ "account": account, "filter": filter });
                let responses = self.ask_all_nodes::<Deleted>("RETAINED.DELETE", &request).await?;
                let deleted: u64 = responses.iter().map(|response| response.data.deleted).sum();
                self.report_success(
                    &json!({ "deleted": deleted }),
                    &format!("deleted {deleted} messages"),
                )
            }
        }
    }

    async fn find_retained(
        &self,
        account: Option<&str>,
        filter: &str,
        payload: bool,
    ) -> Result<Vec<WithJson<Retained>>> {
        let request = json!({ "account": account, "filter": filter, "payload": payload });
        let mut found: Vec<WithJson<Retained>> = self.list_from_all_nodes("RETAINED.LIST", request).await?;
        found.sort_by_cached_key(|message| sort_key(&message.account, &message.topic));
        Ok(found)
    }

    fn list_retained(&self, found: &[WithJson<Retained>], with_payload: bool) -> Result<()> {
        if self.as_json {
            return print::json(&found);
        }
        let mut out = output::stdout();
        if with_payload {
            for message in found {
                writeln!(
                    out,
                    "{}: {}",
                    escape::text(&message.topic),
                    message.shown_payload()
                )?;
            }
            return Ok(());
        }
        let rows = found.iter().map(|message| message.cells().into()).collect();
        print::table(&mut out, &["TOPIC", "ACCOUNT", "QOS", "SINCE", "SIZE"], rows)
    }

    fn show_retained(&self, message: &WithJson<Retained>) -> Result<()> {
        if self.as_json {
            return print::json(message);
        }
        let labels = ["Topic", "Account", "QoS", "Since", "Size", "Payload"];
        let cells = message.cells().into_iter().chain([message.shown_payload()]);
        print::pairs(&Vec::from_iter(labels.into_iter().zip(cells)))
    }
}
