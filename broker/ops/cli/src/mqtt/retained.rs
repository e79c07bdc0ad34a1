//! The `mainstem mqtt retained` command, which administers retained MQTT messages.

use std::io::Write as _;

use anyhow::{Result, ensure};
use mainstem_admin_api::verbs::mqtt::{DeleteRetained, Deleted, ListRetained, Params, RetainedInfo};

use super::args::RetainedVerb;
use super::{Reported, params, sort_key};
use crate::{Server, confirm, escape, output, print};

type Retained = Reported<RetainedInfo>;

impl Retained {
    fn cells(&self) -> [String; 5] {
        [
            self.item.topic.clone(),
            self.item.account.clone(),
            self.item.qos.to_string(),
            self.item.time.clone(),
            print::bytes(&self.item.bytes.into()),
        ]
    }

    fn shown_payload(&self) -> String {
        let cut = if self.item.is_cut { " ..." } else { "" };
        format!("{}{cut}", print::or_dash(self.item.payload.as_ref()))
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
                let request = Params {
                    filter: Some(filter),
                    ..params(account)
                };
                let responses = self.ask_all_nodes(&DeleteRetained(request)).await?;
                let deleted: u64 = responses.iter().map(|response| response.data.data.deleted).sum();
                self.report_success(&Deleted { deleted }, &format!("deleted {deleted} messages"))
            }
        }
    }

    async fn find_retained(
        &self,
        account: Option<&str>,
        filter: &str,
        payload: bool,
    ) -> Result<Vec<Retained>> {
        let request = Params {
            filter: Some(filter.to_owned()),
            payload,
            ..params(account)
        };
        let mut found = self
            .list_from_all_nodes(ListRetained, request, |page| (page.messages, page.next))
            .await?;
        found.sort_by_cached_key(|message| sort_key(&message.item.account, &message.item.topic));
        Ok(found)
    }

    fn list_retained(&self, found: &[Retained], with_payload: bool) -> Result<()> {
        if self.as_json {
            return print::json(&found);
        }
        let mut out = output::stdout();
        if with_payload {
            for message in found {
                writeln!(
                    out,
                    "{}: {}",
                    escape::text(&message.item.topic),
                    message.shown_payload()
                )?;
            }
            return Ok(());
        }
        let rows = found.iter().map(|message| message.cells().into()).collect();
        print::table(&mut out, &["TOPIC", "ACCOUNT", "QOS", "SINCE", "SIZE"], rows)
    }

    fn show_retained(&self, message: &Retained) -> Result<()> {
        if self.as_json {
            return print::json(message);
        }
        let labels = ["Topic", "Account", "QoS", "Since", "Size", "Payload"];
        let cells = message.cells().into_iter().chain([message.shown_payload()]);
        print::pairs(&Vec::from_iter(labels.into_iter().zip(cells)))
    }
}
