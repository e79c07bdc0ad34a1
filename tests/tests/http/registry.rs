//! The schema registry.

use std::collections::BTreeMap;
use std::sync::mpsc::sync_channel;

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients;
use mainstem_tests::http::Client;
use mainstem_tests::kafka::{on_standalone_and_cluster, start, start_cluster};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use serde_json::{Value, json};

pub const NO_BODY: Value = Value::Null;

pub struct RegistryApi(pub Client);

impl RegistryApi {
    pub fn new(server: &Server) -> Result<Self> {
        Client::for_api(server, "registry").map(Self)
    }

    /// Returns the response body on success, or its `error_code` on failure.
    pub fn call(&self, request: &str, body: &Value) -> Result<Value> {
        let (method, path) = request.split_once(' ').context("no method")?;
        let response = self.0.json(method, path, body)?;
        let mut body = response.json()?;
        if response.status < 300 {
            return Ok(body);
        }
        ensure!(
            body["error_code"]
                .to_string()
                .starts_with(&response.status.to_string()),
            "{body}"
        );
        Ok(body["error_code"].take())
    }

    pub fn expect_responses(&self, steps: &[(&str, Value, Value)]) -> Result<()> {
        for (number, (request, body, expected)) in steps.iter().enumerate() {
            let found = self.call(request, body)?;
            ensure!(
                found == *expected,
                "step {number}, {request}: {found}, not {expected}"
            );
        }
        Ok(())
    }
}

fn check_on_new_server(steps: &[(&str, Value, Value)]) -> Result<()> {
    let server = start("")?;
    RegistryApi::new(&server)?.expect_responses(steps)
}

pub fn avro_schema_body(schema: impl Into<Value>) -> Value {
    json!({"schema": schema.into().to_string()})
}

pub fn avro_record_body(fields: Value) -> Value {
    avro_schema_body(json!({"type": "record", "name": "R", "fields": fields}))
}

pub fn with_field(mut body: Value, key: &str, value: impl Into<Value>) -> Value {
    body[key] = value.into();
    body
}

pub fn id_response(id: u32) -> Value {
    json!({"id": id})
}

#[test]
fn confluent_serializers_work() -> Result<()> {
    on_standalone_and_cluster(|nodes| {
        let first = &nodes[0];
        let last = &nodes[nodes.len() - 1];
        let ports = [
            (first, "kafka"),
            (last, "mqtt"),
            (first, "registry"),
            (last, "registry"),
        ];
        let ports = ports.map(|(node, kind)| Ok(node.address(kind)?.port().to_string()));
        let checks = [
            "avro",
            "json_schema",
            "protobuf",
            "validation",
            "strategies",
            "captured",
        ];
        clients::Client::Python.run_checks(
            "serializers",
            &ports.into_iter().collect::<Result<Vec<_>>>()?,
            &checks,
        )
    })
}

#[test]
fn deleted_ids_stay_taken_across_a_crash() -> Result<()> {
    let mut server = start("")?;
    RegistryApi::new(&server)?.expect_responses(&[
        ("GET /subjects/a%2Fb/versions", NO_BODY, json!(40401)),
        (
            "POST /subjects/a%2Fb/versions",
            avro_schema_body("int"),
            id_response(1),
        ),
        (
            "POST /subjects/a%2Fb/versions/",
            avro_schema_body(json!({"type": "int"})),
            id_response(1),
        ),
        (
            "POST /subjects/a%2Fb/versions",
            avro_schema_body("long"),
            id_response(2),
        ),
        (
            "DELETE /subjects/a%2Fb/versions/2?permanent=true",
            NO_BODY,
            json!(40407),
        ),
        ("DELETE /subjects/a%2Fb/versions/latest", NO_BODY, json!(2)),
        ("DELETE /subjects/a%2Fb/versions/2", NO_BODY, json!(40406)),
        ("GET /subjects/a%2Fb/versions/2", NO_BODY, json!(40402)),
        (
            "GET /subjects/a%2Fb/versions?deleted=true&offset=1",
            NO_BODY,
            json!([2]),
        ),
        ("GET /schemas/ids/2", NO_BODY, avro_schema_body("long")),
        ("DELETE /subjects/a%2Fb?permanent=true", NO_BODY, json!(40405)),
        ("DELETE /subjects/a%2Fb", NO_BODY, json!([1])),
        ("DELETE /subjects/a%2Fb", NO_BODY, json!(40404)),
        ("GET /subjects?deletedOnly=true", NO_BODY, json!(["a/b"])),
        ("DELETE /subjects/a%2Fb?permanent=true", NO_BODY, json!([1, 2])),
        ("GET /schemas/ids/2", NO_BODY, json!(40403)),
    ])?;
    server.restart(Signal::KILL)?;
    RegistryApi::new(&server)?.expect_responses(&[
        ("GET /subjects?deleted=true", NO_BODY, json!([])),
        (
            "POST /subjects/b/versions",
            avro_schema_body("string"),
            id_response(3),
        ),
        (
            "POST /subjects/c/versions",
            avro_schema_body("long"),
            id_response(2),
        ),
        (
            "GET /schemas/ids/2/versions",
            NO_BODY,
            json!([{"subject": "c", "version": 1}]),
        ),
    ])
}

#[test]
fn each_compatibility_level_checks_its_direction_and_versions() -> Result<()> {
    let server = start("")?;
    let api = RegistryApi::new(&server)?;
    api.call("PUT /config", &json!({"compatibility": "NONE"}))?;
    for (subject, schema) in [
        ("wider", "int"),
        ("wider", "long"),
        ("narrower", "double"),
        ("narrower", "long"),
    ] {
        api.call(
            &format!("POST /subjects/{subject}/versions"),
            &avro_schema_body(schema),
        )?;
    }
    let probes = [
        ("wider", "float"),
        ("wider", "int"),
        ("wider", "long"),
        ("narrower", "long"),
    ];
    for (level, expected) in [
        ("NONE", [true; 4]),
        ("BACKWARD", [true, false, true, true]),
        ("BACKWARD_TRANSITIVE", [true, false, true, false]),
        ("FORWARD", [false, true, true, true]),
        ("FORWARD_TRANSITIVE", [false, true, false, true]),
        ("FULL", [false, false, true, true]),
        ("FULL_TRANSITIVE", [false; 4]),
    ] {
        api.call("PUT /config", &json!({"compatibility": level}))?;
        for ((subject, schema), expected) in probes.into_iter().zip(expected) {
            let found = api.call(
                &format!("POST /compatibility/subjects/{subject}/versions?verbose=true"),
                &avro_schema_body(schema),
            )?;
            ensure!(
                found["is_compatible"] == expected && found["messages"][0].is_null() == expected,
                "{level} {subject} {schema}: {found}"
            );
        }
    }
    api.expect_responses(&[
        (
            "POST /subjects/wider/versions",
            avro_schema_body("string"),
            json!(40901),
        ),
        ("GET /config/wider", NO_BODY, json!(40408)),
    ])
}

#[test]
fn references_protect_their_targets() -> Result<()> {
    let user = with_field(
        avro_schema_body(json!(["null", "R"])),
        "references",
        json!([{"name": "R", "subject": "r", "version": -1}]),
    );
    check_on_new_server(&[
        ("POST /subjects/u/versions", user.clone(), json!(42201)),
        (
            "POST /subjects/r/versions",
            avro_record_body(json!([])),
            id_response(1),
        ),
        ("POST /subjects/u/versions", user.clone(), id_response(2)),
        ("GET /subjects/r/versions/1/referencedby", NO_BODY, json!([2])),
        ("DELETE /subjects/r", NO_BODY, json!(42206)),
        ("DELETE /subjects/u", NO_BODY, json!([1])),
        ("DELETE /subjects/r", NO_BODY, json!([1])),
        ("DELETE /subjects/r?permanent=true", NO_BODY, json!(42206)),
        ("DELETE /subjects/u?permanent=true", NO_BODY, json!([1])),
        ("DELETE /subjects/r?permanent=true", NO_BODY, json!([1])),
        // The same schema text now references a different schema, so it must not get its old ID.
        (
            "POST /subjects/r/versions",
            avro_record_body(json!([{"name": "a", "type": "int"}])),
            id_response(3),
        ),
        ("POST /subjects/u/versions", user, id_response(4)),
    ])
}

#[test]
fn modes_and_contexts_apply() -> Result<()> {
    let mode = |request, mode: &str| (request, json!({"mode": mode}), json!({"mode": mode}));
    let imported =
        |schema: &str, id: u32| with_field(with_field(avro_schema_body(schema), "id", id), "version", 5);
    check_on_new_server(&[
        ("POST /subjects/a/versions", imported("int", 70), json!(42205)),
        mode("PUT /mode", "IMPORT"),
        ("POST /subjects/a/versions", avro_schema_body("int"), json!(42205)),
        ("POST /subjects/a/versions", imported("int", 70), id_response(70)),
        ("POST /subjects/a/versions", imported("int", 70), id_response(70)),
        ("POST /subjects/a/versions", imported("long", 71), json!(42207)),
        ("POST /subjects/b/versions", imported("long", 70), json!(42205)),
        mode("PUT /mode", "READONLY"),
        ("PUT /mode", json!({"mode": "IMPORT"}), json!(42205)),
        ("DELETE /subjects/a", NO_BODY, json!(42205)),
        ("GET /mode/a", NO_BODY, json!(40409)),
        mode("PUT /mode/a", "READWRITE"),
        (
            "POST /subjects/a/versions",
            avro_schema_body("long"),
            id_response(71),
        ),
        ("GET /subjects/a/versions", NO_BODY, json!([5, 6])),
        mode("PUT /mode/:.test:", "READWRITE"),
        (
            "POST /subjects/:.test:a/versions",
            avro_schema_body("string"),
            id_response(1),
        ),
        ("GET /schemas/ids/1", NO_BODY, json!(40403)),
        (
            "GET /schemas/ids/1?subject=a",
            NO_BODY,
            avro_schema_body("string"),
        ),
        ("GET /contexts", NO_BODY, json!([".", ".test"])),
        ("DELETE /contexts/.test", NO_BODY, json!(42211)),
        mode("PUT /mode", "READONLY_OVERRIDE"),
        (
            "POST /subjects/a/versions",
            avro_schema_body("double"),
            json!(42205),
        ),
    ])
}

#[test]
fn normalization_and_compatibility_groups_apply() -> Result<()> {
    let proto = |fields: &str| json!({"schemaType": "PROTOBUF", "schema": format!("syntax = 'proto3'; message A {{ {fields} }}")});
    let major = with_field(
        avro_schema_body("int"),
        "metadata",
        json!({"properties": {"major": "2"}}),
    );
    let registered = with_field(
        with_field(with_field(major.clone(), "id", 3), "version", 3),
        "subject",
        "a",
    );
    check_on_new_server(&[
        (
            "POST /subjects/a/versions?normalize=true",
            proto("A a = 1; bool b = 2;"),
            id_response(1),
        ),
        (
            "POST /subjects/a/versions?normalize=true",
            proto("bool b = 2; .A a = 1;"),
            id_response(1),
        ),
        (
            "POST /subjects/a/versions",
            proto("bool b = 2; .A a = 1;"),
            id_response(2),
        ),
        ("POST /subjects/a/versions", major.clone(), json!(40901)),
        (
            "PUT /config/a",
            json!({"compatibilityGroup": "major"}),
            json!({"compatibility": "BACKWARD", "compatibilityGroup": "major"}),
        ),
        ("POST /subjects/a/versions", major, registered.clone()),
        ("POST /subjects/a", avro_schema_body("int"), registered.clone()),
        ("GET /subjects/a/metadata?key=major&value=2", NO_BODY, registered),
    ])
}

#[test]
fn bad_input_gets_the_apis_errors() -> Result<()> {
    const REGISTER: &str = "POST /subjects/a/versions";
    let server = start("")?;
    let api = RegistryApi::new(&server)?;
    let sized = |quotes| avro_schema_body(json!({"type": "int", "note": "\"".repeat(quotes)}));
    api.expect_responses(&[
        (REGISTER, json!(1), json!(422)),
        (REGISTER, json!({}), json!(42201)),
        (REGISTER, json!({"schema": "[".repeat(100_000)}), json!(42201)),
        (
            REGISTER,
            with_field(avro_schema_body("int"), "schemaType", "XML"),
            json!(42201),
        ),
        (
            REGISTER,
            with_field(avro_schema_body("int"), "ruleSet", 1),
            json!(42210),
        ),
        (REGISTER, sized(530_000), json!(42209)),
        (
            "POST /subjects/a%0A/versions",
            avro_schema_body("int"),
            json!(42208),
        ),
        ("GET /subjects/a/versions/0", NO_BODY, json!(42202)),
        ("GET /subjects?limit=x", NO_BODY, json!(400)),
        ("PUT /config", json!({"compatibility": "SOME"}), json!(42203)),
        ("PUT /mode", json!({"mode": "SOME"}), json!(42204)),
        ("GET /associations/resources/-/a", NO_BODY, json!(404)),
        (REGISTER, sized(520_000), id_response(1)),
    ])?;
    ensure!(api.0.send("PUT", "/config", b"{")?.json()?["error_code"] == 400);
    RegistryApi(api.0.with_header("content-type", "text/html")).expect_responses(&[(
        REGISTER,
        avro_schema_body("int"),
        json!(415),
    )])?;
    RegistryApi(api.0.with_header("accept", "text/html")).expect_responses(&[(
        REGISTER,
        avro_schema_body("int"),
        json!(406),
    )])
}

#[test]
fn accounts_are_separate_and_references_need_permission() -> Result<()> {
    let server = start(
        "auth: {accounts: [{name: A}, {name: B}], users: [{name: a, password: a, account: A}, {name: b, password: b, account: B}, \
         {name: c, password: c, account: A, permissions: {publish: {allow: [mine]}, subscribe: {allow: [mine]}}}]}\n\
         streams: {accounts: [{name: A}, {name: B}]}",
    )?;
    let anonymous = RegistryApi::new(&server)?;
    let [a, b, c] = ["a", "b", "c"].map(|user| RegistryApi(anonymous.0.login(user, user)));
    anonymous.expect_responses(&[("GET /subjects", NO_BODY, json!(401))])?;
    a.expect_responses(&[(
        "POST /subjects/r/versions",
        avro_record_body(json!([])),
        id_response(1),
    )])?;
    b.expect_responses(&[
        ("GET /schemas/ids/1", NO_BODY, json!(40403)),
        (
            "POST /subjects/r/versions",
            avro_schema_body("int"),
            id_response(1),
        ),
    ])?;
    let user = with_field(
        avro_schema_body("R"),
        "references",
        json!([{"name": "R", "subject": "r", "version": 1}]),
    );
    c.expect_responses(&[
        ("POST /subjects/mine-key/versions", user, json!(40301)),
        (
            "POST /subjects/mine-key/versions",
            with_field(avro_schema_body("int"), "id", 9),
            json!(40301),
        ),
        (
            "POST /subjects/mine-key/versions",
            avro_record_body(json!([])),
            id_response(1),
        ),
        ("GET /schemas/ids/1/subjects", NO_BODY, json!(["mine-key"])),
        ("DELETE /subjects/mine-key", NO_BODY, json!(40301)),
    ])
}

#[test]
fn indirect_references_need_permission() -> Result<()> {
    let server = start(
        "auth: {users: [{name: a, password: a}, \
         {name: c, password: c, permissions: {publish: {allow: [mine]}, subscribe: {allow: [mine]}}}]}",
    )?;
    let anonymous = RegistryApi::new(&server)?;
    let [a, c] = ["a", "c"].map(|user| RegistryApi(anonymous.0.login(user, user)));
    let referring = |subject| {
        with_field(
            avro_schema_body("R"),
            "references",
            json!([{"name": "R", "subject": subject, "version": 1}]),
        )
    };
    a.expect_responses(&[
        (
            "POST /subjects/secret/versions",
            avro_record_body(json!([])),
            id_response(1),
        ),
        (
            "POST /subjects/mine-key/versions",
            referring("secret"),
            id_response(2),
        ),
    ])?;
    c.expect_responses(&[
        (
            "POST /subjects/mine-value/versions",
            referring("mine-key"),
            json!(40301),
        ),
        (
            "POST /compatibility/subjects/mine-key/versions/1",
            avro_schema_body("int"),
            json!(40301),
        ),
    ])
}

/// Registers ten schemas, stopping early if `acknowledged` returns false. Only requests to the node being killed may fail.
fn register_schemas(
    api: &RegistryApi,
    prefix: &str,
    is_victim: bool,
    acknowledged: impl Fn(u64, Value) -> bool,
) -> Result<()> {
    for number in 0..10 {
        let subject = format!("{prefix}_{number}");
        let body = json!({"schema": format!(r#"{{"type":"fixed","name":"{subject}","size":1}}"#)});
        let register = || {
            let found = api.call(&format!("POST /subjects/{subject}/versions"), &body)?;
            found["id"].as_u64().with_context(|| found.to_string())
        };
        let id = if is_victim {
            register().ok()
        } else {
            Some(retry(WAIT_TIMEOUT, register)?)
        };
        if !id.is_some_and(|id| acknowledged(id, body)) {
            break;
        }
    }
    Ok(())
}

#[test]
fn ids_are_unique_across_failovers() -> Result<()> {
    let mut nodes = start_cluster()?;
    let mut assigned = BTreeMap::new();
    for victim in 0..nodes.len() {
        std::thread::scope(|scope| -> Result<()> {
            let (sender, acknowledged) = sync_channel(0);
            let mut writers = Vec::new();
            for (node, server) in nodes.iter().enumerate() {
                let api = RegistryApi::new(server)?;
                let sender = sender.clone();
                let prefix = format!("s{victim}_{node}");
                writers.push(scope.spawn(move || {
                    register_schemas(&api, &prefix, node == victim, |id, body| {
                        sender.send((id, body)).is_ok()
                    })
                }));
            }
            drop(sender);
            for (count, (id, body)) in acknowledged.into_iter().enumerate() {
                ensure!(assigned.insert(id, body).is_none(), "ID {id} was assigned twice");
                if count == 8 {
                    nodes[victim].signal(Signal::KILL)?;
                }
            }
            writers
                .into_iter()
                .try_for_each(|writer| writer.join().ok().context("a writer panicked")?)
        })?;
        nodes[victim].await_exit()?;
        nodes[victim].start_again()?;
        nodes[victim].await_ready()?;
        let api = RegistryApi::new(&nodes[victim])?;
        retry(WAIT_TIMEOUT, || api.0.get("/subjects")?.ok())?;
    }
    for node in &nodes {
        let api = RegistryApi::new(node)?;
        for (id, body) in &assigned {
            api.expect_responses(&[(&format!("GET /schemas/ids/{id}"), NO_BODY, body.clone())])?;
        }
    }
    Ok(())
}
