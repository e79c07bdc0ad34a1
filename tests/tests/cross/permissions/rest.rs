//! Permission matrix entries for producing and consuming through the Kafka REST proxy.

use anyhow::{Context, Result};
use mainstem_tests::http;
use mainstem_tests::protocols::{Client, Endpoint, Kafka};
use serde_json::{Value, json};

use super::cell::Cell;
use super::rules::AccessPolicy::Checked;
use super::{AccessPathTable, reads, writes};

pub fn add_paths(table: &mut AccessPathTable) {
    table.add("REST v2 produce", writes::WRITE_SUBJECT, Checked, |cell| {
        let body = json!({"records": [{"value": data_encoding::BASE64.encode(cell.probe.body.as_bytes())}]});
        produce(
            cell,
            |user| cell.http("rest", user),
            |rest| {
                rest.json("POST", &format!("/topics/{}", cell.subject), &body)?
                    .ok()
            },
        )
    });
    table.add("REST v3 record stream", writes::WRITE_SUBJECT, Checked, |cell| {
        let open = |user: &Endpoint| {
            let mut stream = cell
                .http("rest", user)?
                .with_header("transfer-encoding", "chunked")
                .open(
                    "POST",
                    &format!("{}/records", topic_path(cell, &cell.subject)?),
                    b"",
                )?;
            stream.write_chunk(r#"{"value":{"type":"STRING","data":"early"}}"#)?;
            stream.read_head()?.ok()?;
            stream.read_chunk()?;
            Ok(stream)
        };
        produce(cell, open, |mut stream: http::Connection| {
            stream.write_chunk(&json!({"value": {"type": "STRING", "data": cell.probe.body}}).to_string())?;
            stream.read_chunk()
        })
    });
    table.add_stored("REST v3 mainstem.to", writes::WRITE_SUBJECT, Checked, |cell| {
        let mut admin = Kafka::connect(&cell.admin)?;
        admin.create_topic(cell.permitted_name, &[])?;
        cell.probe_is_written(
            |user| {
                cell.http("rest", user)?
                    .json(
                        "PUT",
                        &format!("{}/configs/mainstem.to", topic_path(cell, cell.permitted_name)?),
                        &json!({"value": cell.subject}),
                    )?
                    .ok()
            },
            |_| Kafka::connect(&cell.admin)?.send(cell.permitted_name, &cell.probe),
        )
    });
    table.add_stored("REST subscription", reads::READ_SUBJECT, Checked, |cell| {
        consume(cell, "subscription", &json!({"topics": [cell.subject]}))
    });
    table.add_stored("REST topic pattern", reads::READ_SUBJECT, Checked, |cell| {
        consume(cell, "subscription", &json!({"topic_pattern": cell.subject}))
    });
    table.add_stored("REST assignment", reads::READ_SUBJECT, Checked, |cell| {
        consume(
            cell,
            "assignments",
            &json!({"partitions": [{"topic": cell.subject, "partition": 0}]}),
        )
    });
}

fn topic_path(cell: &Cell, topic: &str) -> Result<String> {
    let clusters = cell.http("rest", &cell.admin)?.get("/v3/clusters")?.ok()?;
    Ok(format!(
        "/v3/clusters/{}/topics/{topic}",
        clusters["data"][0]["cluster_id"].as_str().context("no cluster")?
    ))
}

fn produce<T, U>(
    cell: &Cell,
    prepare: impl FnOnce(&Endpoint) -> Result<T>,
    send: impl FnOnce(T) -> Result<U>,
) -> Result<bool> {
    let mut admin = Kafka::connect(&cell.admin)?;
    admin.create_topic(&cell.subject, &[])?;
    cell.finish_attempt(send(cell.set_up(prepare)?))?;
    admin.send(&cell.subject, &cell.sentinel)?;
    admin.resume(&cell.subject, "")?;
    cell.receives_probe(&mut admin)
}

fn consume(cell: &Cell, route: &str, source: &Value) -> Result<bool> {
    let mut admin = Kafka::connect(&cell.admin)?;
    let group = format!("/consumers/{}", cell.permitted_name);
    admin.create_topic(&cell.subject, &[])?;
    cell.set_up(|user| {
        let rest = cell.http("rest", user)?;
        rest.json(
            "POST",
            &group,
            &json!({"name": "i", "auto.offset.reset": "earliest"}),
        )?
        .ok()?;
        rest.json("POST", &format!("{group}/instances/i/{route}"), source)?
            .ok()
    })?;
    Kafka::connect(&cell.admin)?.send(&cell.subject, &cell.probe)?;
    // A poll with a zero timeout still returns stored records.
    let timeout_ms = if cell.case.is_permitted() { 30_000 } else { 0 };
    cell.reveals_probe(
        cell.http("rest", &cell.relayed_user)?
            .get(&format!("{group}/instances/i/records?timeout={timeout_ms}"))?
            .ok(),
    )
}
