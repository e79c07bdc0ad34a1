//! `mainstem policy`.

use anyhow::Result;
use serde_json::{Value, json};

use super::args::{Policy, PolicyVerb};
use super::{cell, table};
use crate::desk::print_json;
use crate::{Server, print, tame};

impl Server {
    pub(crate) async fn policy(&self, command: Policy) -> Result<()> {
        let account = command.reach.account.as_deref();
        match command.verb {
            PolicyVerb::Ls => {
                let all = self.ask_amqp("POLICY.LIST", account, json!({})).await?;
                self.list_policies(&all["policies"])
            }
            PolicyVerb::Set {
                name,
                pattern,
                arguments,
                priority,
                apply_to,
            } => {
                let question = json!({
                    "name": name, "pattern": pattern, "apply-to": apply_to, "priority": priority,
                    "definition": table(arguments),
                });
                let done = self.ask_amqp("POLICY.SET", account, question).await?;
                self.say_done(&done, &format!("set policy {}", tame::text(&name)))
            }
            PolicyVerb::Rm { name } => {
                let done = self
                    .ask_amqp("POLICY.REMOVE", account, json!({ "name": name }))
                    .await?;
                self.say_done(&done, &format!("removed policy {}", tame::text(&name)))
            }
        }
    }

    fn list_policies(&self, policies: &Value) -> Result<()> {
        if self.as_json {
            return print_json(policies);
        }
        let row = |policy: &Value| {
            let texts = ["name", "pattern", "apply-to", "priority"];
            let texts = texts.map(|name| tame::cell(&policy[name]));
            texts.into_iter().chain([cell(&policy["definition"])]).collect()
        };
        let titles = ["POLICY", "PATTERN", "APPLIES TO", "PRIORITY", "DEFINITION"];
        let rows = policies.as_array().into_iter().flatten().map(row).collect();
        print::table(&mut std::io::stdout().lock(), &titles, rows)
    }
}
