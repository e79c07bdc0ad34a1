//! `mainstem policy`.

use anyhow::Result;
use serde_json::{Value, json};

use super::args::{Policy, PolicyVerb};
use super::{arguments_cell, arguments_table};
use crate::admin_request::print_json;
use crate::{Server, escape, print};

impl Server {
    pub(crate) async fn policy(&self, command: Policy) -> Result<()> {
        let account = command.target.account.as_deref();
        match command.verb {
            PolicyVerb::Ls => {
                let all = self.amqp_request("POLICY.LIST", account, json!({})).await?;
                self.list_policies(&all["policies"])
            }
            PolicyVerb::Set {
                name,
                pattern,
                arguments,
                priority,
                apply_to,
            } => {
                let request = json!({
                    "name": name, "pattern": pattern, "apply-to": apply_to, "priority": priority,
                    "definition": arguments_table(arguments),
                });
                let done = self.amqp_request("POLICY.SET", account, request).await?;
                self.report_success(&done, &format!("set policy {}", escape::text(&name)))
            }
            PolicyVerb::Rm { name } => {
                let done = self
                    .amqp_request("POLICY.REMOVE", account, json!({ "name": name }))
                    .await?;
                self.report_success(&done, &format!("removed policy {}", escape::text(&name)))
            }
        }
    }

    fn list_policies(&self, policies: &Value) -> Result<()> {
        if self.as_json {
            return print_json(policies);
        }
        let row = |policy: &Value| {
            let texts = ["name", "pattern", "apply-to", "priority"];
            let texts = texts.map(|name| escape::cell(&policy[name]));
            texts
                .into_iter()
                .chain([arguments_cell(&policy["definition"])])
                .collect()
        };
        let titles = ["POLICY", "PATTERN", "APPLIES TO", "PRIORITY", "DEFINITION"];
        let rows = policies.as_array().into_iter().flatten().map(row).collect();
        print::table(&mut std::io::stdout().lock(), &titles, rows)
    }
}
