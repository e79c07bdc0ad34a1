//! Permission matrix entries for reading and changing a topic's schemas in the schema registry.

use anyhow::Result;
use mainstem_tests::protocols::Nats;
use serde_json::{Value, json};

use super::cell::Cell;
use super::rules::AccessPolicy::{Checked, FullAccess};
use super::rules::{Resource, RuleSide};
use super::{AccessPathTable, reads, writes};

/// Producers also read schemas, so hiding one takes both a publish rule and a subscribe rule.
const READ_SCHEMA: (RuleSide, Resource) = (RuleSide::Both, Resource::Subject);

pub fn add_paths(table: &mut AccessPathTable) {
    for (method, path, target, policy) in [
        (
            "POST",
            "/subjects/SUBJECT/versions",
            writes::WRITE_SUBJECT,
            Checked,
        ),
        ("DELETE", "/subjects/SUBJECT", writes::WRITE_SUBJECT, Checked),
        ("PUT", "/config/SUBJECT", writes::WRITE_SUBJECT, Checked),
        ("PUT", "/mode", writes::WRITE_SUBJECT, FullAccess),
        ("GET", "/subjects/SUBJECT/versions/1", READ_SCHEMA, Checked),
        ("GET", "/schemas/ids/ID", READ_SCHEMA, Checked),
        ("GET", "/schemas?subjectPrefix=SUBJECT", READ_SCHEMA, Checked),
    ] {
        table.add(format!("registry {method} {path}"), target, policy, move |cell| {
            let id = register_probe(cell)?.to_string();
            let path = path
                .replace("SUBJECT", &format!("{}-value", cell.subject))
                .replace("ID", &id);
            let body = json!({"schema": "\"long\"", "compatibility": "NONE", "mode": "READWRITE"});
            let response = cell
                .set_up(|user| cell.http("registry", user))?
                .json(method, &path, &body)?
                .ok();
            match method {
                "GET" => cell.reveals_probe(response),
                _ => cell.allow_refusal(response).map(|_| true),
            }
        });
    }
    table.add(
        "registry stream through JetStream",
        reads::READ_SUBJECT,
        FullAccess,
        |cell| {
            let request = json!({"last_by_subj": format!("$MAINSTEM.schemas.id-{}", register_probe(cell)?)});
            let response = cell
                .set_up(Nats::connect)?
                .call("STREAM.MSG.GET.$MAINSTEM_schemas", &request);
            cell.allow_refusal(response).map(|_| true)
        },
    );
}

/// Registers a schema that contains the probe, and returns its ID.
fn register_probe(cell: &Cell) -> Result<Value> {
    let body = json!({"schema": json!({"type": "int", "note": cell.probe.body}).to_string()});
    let path = format!("/subjects/{}-value/versions", cell.subject);
    Ok(cell
        .http("registry", &cell.admin)?
        .json("POST", &path, &body)?
        .ok()?["id"]
        .take())
}
