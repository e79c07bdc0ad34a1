//! Tests migration from another schema registry: its possible contents, its clients, and `mainstem migrate registry`.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::kafka::{start, start_cluster};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use serde_json::{Value, json};

use super::registry::{NO_BODY, RegistryApi, avro_record_body, avro_schema_body, id_response, with_field};

fn protobuf_body(text: &str) -> Value {
    json!({"schemaType": "PROTOBUF", "schema": format!("syntax = 'proto3'; {text}")})
}

fn referring(schema: Value, subject: &str, version: u32) -> Value {
    let references = json!([{"name": "R", "subject": subject, "version": version}]);
    with_field(avro_schema_body(schema), "references", references)
}

fn import(api: &RegistryApi, subject: &str, version: u32, id: u32, body: &Value) -> Result<()> {
    let body = with_field(with_field(body.clone(), "id", id), "version", version);
    let found = api.call(&format!("POST /subjects/{subject}/versions?import=true"), &body)?;
    ensure!(found["id"] == id, "{subject} {version}: {found}");
    Ok(())
}

/// Runs `mainstem migrate registry`, and returns its exit code, JSON summary and standard error.
fn migrate(origin: &Server, target: &Server, flags: &[&str]) -> Result<(Option<i32>, Value, String)> {
    let [from, to] = [origin, target].map(|server| server.address("registry"));
    let output = Command::new(binaries::broker()?)
        .args([
            "migrate",
            "registry",
            &format!("http://{}", from?),
            "--json",
            "--timeout",
            "30s",
        ])
        .args(["--to", &format!("http://{}", to?)])
        .args(flags)
        .output()?;
    let summary = serde_json::from_slice(&output.stdout).unwrap_or_default();
    Ok((output.status.code(), summary, String::from_utf8(output.stderr)?))
}

#[test]
fn stored_schemas_stay_usable_where_new_ones_are_refused() -> Result<()> {
    let server = start("")?;
    let api = RegistryApi::new(&server)?;
    let field = |default| avro_record_body(json!([{"name": "a", "type": "string", "default": default}]));
    let pattern = |text| json!({"schemaType": "JSON", "schema": json!({"type": "string", "pattern": text}).to_string()});
    let duration = "message A { google.protobuf.Duration wait = 1; }";
    let any_string = json!({"schemaType": "JSON", "schema": r#"{"type":"string"}"#});
    let cases = [
        ("default", field(Value::Null), field(json!(""))),
        ("pattern", pattern("^(ab"), any_string),
        (
            "import",
            protobuf_body(duration),
            protobuf_body(&format!("import 'google/protobuf/duration.proto'; {duration}")),
        ),
        (
            "enums",
            protobuf_body("enum D { N = 0; } enum L { N = 0; } message A { D d = 1; }"),
            protobuf_body("enum D { N = 0; } message A { D d = 1; }"),
        ),
    ];
    for (id, (subject, flawed, fixed)) in (10..).step_by(10).zip(cases) {
        let register = format!("POST /subjects/{subject}/versions");
        api.expect_responses(&[(&register, flawed.clone(), json!(42201))])?;
        import(&api, subject, 1, id, &flawed)?;
        api.expect_responses(&[
            (&register, flawed.clone(), id_response(id)),
            (
                &format!("POST /subjects/{subject}-2/versions"),
                flawed.clone(),
                id_response(id),
            ),
            (&register, fixed, id_response(id + 1)),
            (&register, flawed.clone(), id_response(id)),
        ])?;
        ensure!(api.call(&format!("POST /subjects/{subject}"), &flawed)?["id"] == id);
        ensure!(
            api.call(&format!("GET /schemas/ids/{id}?format=serialized"), &NO_BODY)?["schema"].is_string()
        );
    }
    api.expect_responses(&[(
        "POST /subjects/user/versions",
        referring(json!("R"), "default", 1),
        id_response(42),
    )])
}

#[test]
fn context_urls_resolved_schemas_and_levels_work() -> Result<()> {
    let server = start("")?;
    let api = RegistryApi::new(&server)?;
    let record = r#"{"type":"record","name":"R","fields":[]}"#;
    api.expect_responses(&[
        (
            "POST /subjects/r/versions",
            avro_schema_body("int"),
            id_response(1),
        ),
        (
            "POST /contexts/.a/subjects/r/versions",
            json!({"schema": record}),
            id_response(1),
        ),
        (
            "POST /contexts/a/subjects/u/versions",
            referring(json!("R"), "r", 1),
            id_response(2),
        ),
        ("GET /contexts/.a/subjects", NO_BODY, json!([":.a:r", ":.a:u"])),
        (
            "GET /contexts/.a/schemas/ids/1",
            NO_BODY,
            json!({"schema": record}),
        ),
        (
            "GET /contexts/.a/schemas/ids/2/schema?format=resolved",
            NO_BODY,
            record.parse()?,
        ),
        ("GET /contexts/.a/nothing", NO_BODY, json!(404)),
        (
            "GET /contexts/.a/config",
            NO_BODY,
            json!({"compatibilityLevel": "BACKWARD"}),
        ),
        (
            "PUT /contexts/.a/config",
            json!({"compatibility": "FULL"}),
            json!({"compatibility": "FULL"}),
        ),
        ("GET /config", NO_BODY, json!({"compatibilityLevel": "BACKWARD"})),
        (
            "PUT /config/:.a:r",
            json!({"normalize": true}),
            json!({"compatibility": "FULL", "normalize": true}),
        ),
        (
            "GET /config/:.a:r",
            NO_BODY,
            json!({"compatibilityLevel": "FULL", "normalize": true}),
        ),
    ])
}

#[test]
fn migration_copies_everything_resumes_and_overwrites_nothing() -> Result<()> {
    let origin = start("auth: {users: [{name: ann, password: tulip}]}")?;
    let nodes = start_cluster()?;
    let from = RegistryApi(RegistryApi::new(&origin)?.0.login("ann", "tulip"));
    let to = RegistryApi::new(&nodes[2])?;
    retry(WAIT_TIMEOUT, || to.0.get("/subjects")?.ok())?;
    let ruled = with_field(
        avro_schema_body("long"),
        "metadata",
        json!({"properties": {"owner": "x"}}),
    );
    let ruled = with_field(ruled, "ruleSet", json!({"domainRules": [{"name": "n"}]}));
    let unsorted = protobuf_body(
        "import 'buf/validate/validate.proto'; message A { bool b = 2 [(buf.validate.field).required = true]; A a = 1; }",
    );
    for (subject, version, id, body) in [
        ("z%2F1", 3, 7, avro_record_body(json!([]))),
        ("a", 1, 8, referring(json!(["null", "R"]), "z/1", 3)),
        ("ruled", 2, 5, ruled.clone()),
        ("ruled", 9, 5, ruled.clone()),
        ("same", 1, 5, ruled),
        ("proto", 1, 9, unsorted.clone()),
        (":.c:a", 1, 7, avro_schema_body("string")),
        ("erased", 1, 100, avro_schema_body("bytes")),
    ] {
        import(&from, subject, version, id, &body)?;
    }
    for (request, body) in [
        ("DELETE /subjects/ruled/versions/2", NO_BODY),
        ("DELETE /subjects/erased", NO_BODY),
        ("DELETE /subjects/erased?permanent=true", NO_BODY),
        ("PUT /config", json!({"compatibility": "FULL"})),
        (
            "PUT /config/proto",
            json!({"compatibility": "NONE", "normalize": true}),
        ),
        ("PUT /config/:.c:", json!({"compatibility": "BACKWARD"})),
        ("PUT /mode/same", json!({"mode": "READONLY"})),
    ] {
        ensure!(
            from.call(request, &body)?
                .as_u64()
                .is_none_or(|number| number < 400),
            "{request}"
        );
    }
    let run = |flags: &[&str]| {
        migrate(
            &origin,
            &nodes[1],
            &[&["--from-user", "ann", "--from-password"], flags].concat(),
        )
    };
    let (code, _, errors) = run(&["rose"])?;
    ensure!(
        code == Some(1) && errors.contains("401") && !errors.contains("rose"),
        "{errors}"
    );
    for copied in [7, 0] {
        let (code, summary, errors) = run(&["tulip"])?;
        let expected = json!({"subjects": 6, "versions": 7, "copied": copied, "differences": []});
        ensure!(code == Some(0) && summary == expected, "{summary} {errors}");
    }
    for path in [
        "schemas?deleted=true&subjectPrefix=:*:",
        "config",
        "config/proto",
        "config/:.c:",
        "mode",
        "mode/same",
    ] {
        let request = format!("GET /{path}");
        to.expect_responses(&[(&request, NO_BODY, from.call(&request, &NO_BODY)?)])?;
    }
    to.expect_responses(&[
        ("GET /subjects/ruled/versions", NO_BODY, json!([9])),
        ("POST /subjects/proto/versions", unsorted, id_response(9)),
        (
            "POST /subjects/taken/versions",
            avro_schema_body("float"),
            id_response(101),
        ),
    ])?;

    // Change the origin registry too, so that it conflicts with the target in the next migration.
    import(
        &from,
        "taken",
        1,
        102,
        &avro_record_body(json!([{"name": "a", "type": "int"}])),
    )?;
    import(&from, "user", 1, 103, &referring(json!("R"), "taken", 1))?;
    import(&from, "clash", 1, 101, &avro_schema_body("double"))?;
    import(&from, "fine", 1, 104, &avro_schema_body("null"))?;
    from.call("DELETE /subjects/a", &NO_BODY)?;
    from.call("DELETE /subjects/z%2F1", &NO_BODY)?;
    from.call("PUT /config", &json!({"compatibility": "FORWARD"}))?;
    for (flags, expected) in [
        (&["tulip"][..], &["clash", "taken", "user", ""][..]),
        (&["tulip", "--overwrite-settings"], &["clash", "taken", "user"]),
    ] {
        let (code, summary, errors) = run(flags)?;
        let differences = summary["differences"].as_array().into_iter().flatten();
        let subjects: Vec<_> = differences
            .map(|difference| difference["subject"].clone())
            .collect();
        ensure!(code == Some(1) && subjects == expected, "{summary} {errors}");
    }
    to.expect_responses(&[
        ("GET /schemas/ids/101", NO_BODY, avro_schema_body("float")),
        ("GET /schemas/ids/104", NO_BODY, avro_schema_body("null")),
        ("GET /subjects?deletedOnly=true", NO_BODY, json!(["a", "z/1"])),
        ("GET /config", NO_BODY, json!({"compatibilityLevel": "FORWARD"})),
    ])
}
