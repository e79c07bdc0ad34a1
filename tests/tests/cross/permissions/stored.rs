//! Permission matrix entries for reading a stored message whose subject is protected but no longer appears in the stream's
//! configuration.

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Client, Kafka, Message, Mqtt, Nats, Protocol, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::AccessPathTable;
use super::cell::Cell;
use super::reads::READ_SUBJECT;
use super::rules::AccessPolicy::UnlessDenied;

/// Stores the probe as the first message of the cell's own stream, then removes the route by which it arrived.
type RouteRemoval = fn(&Cell) -> Result<()>;

pub fn add_paths(table: &mut AccessPathTable) {
    let removals: [(&str, RouteRemoval); 5] = [
        ("mainstem.from", remove_capture),
        ("subject", remove_subject),
        ("transform", store_then_remove_transform),
        ("source", |cell| {
            remove_origin(cell, |origin| json!({"sources": [origin]}))
        }),
        ("mirror", |cell| {
            remove_origin(cell, |origin| json!({"mirror": origin}))
        }),
    ];
    for (route, remove) in removals {
        table.add(
            format!("JetStream requests after the route is removed: {route}"),
            READ_SUBJECT,
            UnlessDenied,
            move |cell| remove(cell).and_then(|()| check_read_requests(cell)),
        );
    }
    for (name, read) in [
        (
            "JetStream pull consumer",
            read_via_pull_consumer as fn(&Cell) -> Result<bool>,
        ),
        ("Kafka fetch", read_via_kafka_fetch),
        ("new source", read_via_new_source),
    ] {
        table.add(
            format!("{name} after the route is removed"),
            READ_SUBJECT,
            UnlessDenied,
            move |cell| remove_subject(cell).and_then(|()| read(cell)),
        );
    }
}

/// Replaces fields of a stream's configuration.
pub fn update_stream(admin: &mut Nats, stream: &str, fields: &Value) -> Result<()> {
    let mut config = admin.call(&format!("STREAM.INFO.{stream}"), &json!({}))?["config"].take();
    for (name, value) in fields.as_object().context("no fields")? {
        config[name] = value.clone();
    }
    admin.call(&format!("STREAM.UPDATE.{stream}"), &config).map(drop)
}

fn keep_only_open_subject(cell: &Cell, admin: &mut Nats) -> Result<()> {
    let fields =
        json!({"subjects": [cell.open_subject], "subject_transform": null, "mirror": null, "sources": null});
    update_stream(admin, cell.permitted_name, &fields)
}

fn remove_capture(cell: &Cell) -> Result<()> {
    let mut admin = Kafka::connect(&cell.admin)?;
    admin.create_topic(cell.permitted_name, &[("mainstem.from", &cell.subject)])?;
    Mqtt::connect(&cell.admin)?.publish(&cell.subject, &cell.probe)?;
    admin.configure(cell.permitted_name, "mainstem.from", &cell.open_subject)?;
    update_stream(
        &mut Nats::connect(&cell.admin)?,
        cell.permitted_name,
        &json!({"allow_direct": true}),
    )
}

fn remove_subject(cell: &Cell) -> Result<()> {
    let mut admin = Nats::connect(&cell.admin)?;
    admin.prepare(cell.permitted_name)?;
    admin.store(&cell.subject, &cell.probe)?;
    keep_only_open_subject(cell, &mut admin)
}

fn store_then_remove_transform(cell: &Cell) -> Result<()> {
    let mut admin = Nats::connect(&cell.admin)?;
    let transform = json!({"src": cell.open_subject, "dest": cell.subject});
    admin.create_stream(
        cell.permitted_name,
        json!({"subjects": [cell.open_subject], "subject_transform": transform}),
    )?;
    admin.store(&cell.open_subject, &cell.probe)?;
    keep_only_open_subject(cell, &mut admin)
}

fn remove_origin(cell: &Cell, config: fn(Value) -> Value) -> Result<()> {
    let mut admin = Nats::connect(&cell.admin)?;
    admin.create_stream(cell.protected_name, json!({"subjects": [cell.subject]}))?;
    admin.store(&cell.subject, &cell.probe)?;
    let mut config = config(json!({"name": cell.protected_name, "filter_subject": cell.subject}));
    config["subjects"] = json!([]);
    admin.create_stream(cell.permitted_name, config)?;
    let get = format!("STREAM.MSG.GET.{}", cell.permitted_name);
    retry(WAIT_TIMEOUT, || admin.call(&get, &json!({"seq": 1})))?;
    keep_only_open_subject(cell, &mut admin)
}

/// Checks that each JetStream read request reveals the probe to a permitted user only.
fn check_read_requests(cell: &Cell) -> Result<bool> {
    let mut client = cell.set_up(Nats::connect)?;
    let mut responses = Vec::new();
    for (api, body) in [
        ("STREAM.MSG.GET", json!({"seq": 1})),
        ("STREAM.MSG.GET", json!({"last_by_subj": cell.wildcard})),
        ("DIRECT.GET", json!({"seq": 1})),
        ("DIRECT.GET", json!({"seq": 1, "batch": 2})),
        ("DIRECT.GET", json!({"multi_last": [cell.wildcard]})),
    ] {
        let subject = format!("$JS.API.{api}.{}", cell.permitted_name);
        let response = client.request(&subject, &Message::new(body.to_string()));
        responses.push((format!("{api} {body}"), response));
    }
    let last = format!("$JS.API.DIRECT.GET.{}.{}", cell.permitted_name, cell.wildcard);
    responses.push((last.clone(), client.request(&last, &Message::new(""))));
    for (request, response) in responses {
        let is_revealed = Cell::refusal_as_false(cell.reveals_probe(response))?;
        ensure!(
            is_revealed == cell.case.is_permitted(),
            "{request}: revealed is {is_revealed}"
        );
    }
    // Search for "probe" alone. Compression keeps only the first occurrence of a string literal, and the user name in the body
    // also appears in the subject.
    let is_archived = cell
        .allow_refusal(snapshot(&mut client, cell.permitted_name))?
        .contains("probe");
    ensure!(
        is_archived == cell.case.is_permitted(),
        "backup: revealed is {is_archived}"
    );
    let info = client.call(
        &format!("STREAM.INFO.{}", cell.permitted_name),
        &json!({"subjects_filter": ">"}),
    );
    Ok(!cell.allow_refusal(info)?["state"]["subjects"][&cell.subject].is_null())
}

/// Takes one snapshot at a time, because a node refuses transfers beyond a small concurrency limit.
fn snapshot(client: &mut Nats, stream: &str) -> Result<String> {
    static SNAPSHOT_LOCK: Mutex<()> = Mutex::new(());
    let _guard = SNAPSHOT_LOCK.lock();
    client.snapshot(stream)
}

fn receives_stored_probe(cell: &Cell, mut reader: Box<dyn Client>) -> Result<bool> {
    Nats::connect(&cell.admin)?.store(&cell.open_subject, &cell.sentinel)?;
    cell.allow_refusal(cell.receives_probe(&mut *reader))
}

fn read_via_pull_consumer(cell: &Cell) -> Result<bool> {
    cell.allow_refusal(cell.set_up(Nats::connect)?.create_consumer(
        cell.permitted_name,
        cell.permitted_name,
        json!({}),
    ))?;
    receives_stored_probe(
        cell,
        cell.allow_refusal(
            cell.user
                .resume(Protocol::Nats, cell.permitted_name, &cell.wildcard),
        )?,
    )
}

fn read_via_kafka_fetch(cell: &Cell) -> Result<bool> {
    cell.set_up(|_| Ok(()))?;
    receives_stored_probe(
        cell,
        cell.allow_refusal(cell.user.resume(Protocol::Kafka, cell.permitted_name, ""))?,
    )
}

fn read_via_new_source(cell: &Cell) -> Result<bool> {
    let config = json!({"sources": [{"name": cell.permitted_name}]});
    cell.allow_refusal(
        cell.set_up(Nats::connect)?
            .create_stream(cell.protected_name, config),
    )?;
    source_has_copied(cell, cell.protected_name)
}

/// Waits until the stream's source has either copied a message or been suspended.
pub fn source_has_copied(cell: &Cell, stream: &str) -> Result<bool> {
    let mut admin = Nats::connect(&cell.admin)?;
    retry(WAIT_TIMEOUT, || {
        let info = admin.call(&format!("STREAM.INFO.{stream}"), &json!({}))?;
        let is_copied = info["state"]["messages"] == 1;
        let is_forbidden = info["sources"][0]["error"].to_string().contains("may not read");
        ensure!(is_copied || is_forbidden, "{info}");
        Ok(is_copied)
    })
}
