//! Tests RabbitMQ's management API. Its list endpoints call `block_in_place`, which needs a multi-threaded runtime.

use serde_json::json;

use super::fixture::{Fixture, PASSWORD, names};

#[tokio::test(flavor = "multi_thread")]
async fn statuses_and_errors_are_those_of_rabbitmq() {
    let fixture = Fixture::start().await;
    for (user, request, body, status, error) in [
        (
            "admin",
            "PUT /api/queues/%2F/q",
            r#"{"durable": true}"#,
            201,
            None,
        ),
        (
            "admin",
            "PUT /api/queues/%2F/q",
            r#"{"durable": "true", "arguments": []}"#,
            204,
            None,
        ),
        (
            "admin",
            "PUT /api/queues/%2F/q",
            r#"{"durable": true, "auto_delete": true}"#,
            400,
            Some("bad_request"),
        ),
        (
            "admin",
            "PUT /api/queues/%2F/q",
            r#"{"durable": "yes"}"#,
            400,
            Some("bad_request"),
        ),
        ("admin", "PUT /api/queues/%2F/q", "{", 400, Some("bad_request")),
        (
            "viewer",
            "DELETE /api/queues/%2F/q",
            "",
            401,
            Some("not_authorised"),
        ),
        (
            "operator",
            "POST /api/definitions",
            "{}",
            401,
            Some("not_authorised"),
        ),
        ("operator", "GET /api/users", "", 401, Some("not_authorised")),
        (
            "admin",
            "GET /api/queues/%2F/missing",
            "",
            404,
            Some("Object Not Found"),
        ),
    ] {
        let response = fixture.call(user, request, body).await;
        assert_eq!(
            (response.status, response.body["error"].as_str()),
            (status, error),
            "{user} {request} {body}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_virtual_host_is_the_users_account_and_others_are_not_found() {
    let fixture = Fixture::start().await;
    fixture.ok("POST /api/v1/queues", r#"{"name": "q"}"#).await;
    for (user, path, status) in [
        ("viewer", "%2F/q", 200),
        ("other", "%2F/q", 404),
        ("other", "A/q", 404),
        ("system", "A/q", 200),
        ("system", "%24SYS", 404),
    ] {
        assert_eq!(
            fixture
                .call(user, &format!("GET /api/queues/{path}"), "")
                .await
                .status,
            status,
            "{user} {path}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_are_filtered_only_when_paged() {
    let fixture = Fixture::start().await;
    for name in ["jobs-2", "mail", "jobs-1"] {
        fixture
            .ok(&format!("PUT /api/queues/%2F/{name}"), r#"{"durable": true}"#)
            .await;
    }
    let unpaged = fixture.ok("GET /api/queues?name=mail&columns=name", "").await;
    assert_eq!(
        unpaged,
        json!([{ "name": "jobs-1" }, { "name": "jobs-2" }, { "name": "mail" }])
    );
    for (query, expected, filtered, pages) in [
        ("page=2&page_size=2", &["mail"][..], 3, 2),
        ("page=1&name=JOBS", &["jobs-1", "jobs-2"], 2, 1),
        ("page=1&name=%5Em&use_regex=true", &["mail"], 1, 1),
        (
            "page=1&page_size=1&name=jobs&sort=name&sort_reverse=true",
            &["jobs-2"],
            2,
            2,
        ),
    ] {
        let page = fixture.ok(&format!("GET /api/queues?{query}"), "").await;
        assert_eq!(names(&page["items"]), expected, "{query}");
        assert_eq!(
            [&page["total_count"], &page["filtered_count"], &page["page_count"]],
            [3, filtered, pages],
            "{query}"
        );
    }
    for query in [
        "page=0",
        "page=1&page_size=501",
        "page=9",
        "page=1&name=(&use_regex=true",
    ] {
        assert_eq!(
            fixture
                .call("viewer", &format!("GET /api/queues?{query}"), "")
                .await
                .status,
            400,
            "{query}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_shown_without_passwords_and_only_to_their_own_account() {
    let fixture = Fixture::start().await;
    let users = fixture.ok("GET /api/users", "").await;
    assert_eq!(names(&users), ["admin", "guest", "limited", "operator", "viewer"]);
    assert!(!users.to_string().contains(PASSWORD));
    assert_eq!(
        users[0],
        json!({ "name": "admin", "tags": ["administrator"], "password_hash": "" })
    );
    assert_eq!(
        fixture.call("admin", "GET /api/users/other", "").await.status,
        404
    );
    let permissions = fixture.ok("GET /api/permissions/%2F/limited", "").await;
    assert_eq!(permissions["configure"], ".*");
    assert_eq!(permissions["read"], "deny: $QUEUE.secret, secret");
}

#[tokio::test(flavor = "multi_thread")]
async fn exported_definitions_are_imported_unchanged() {
    let fixture = Fixture::start().await;
    let definitions = json!({
        "bindings": [{ "source": "events", "destination": "jobs", "destination_type": "queue", "routing_key": "a.#" }],
        "queues": [{ "name": "jobs", "arguments": { "x-max-length": 5 } }],
        "exchanges": [{ "name": "events", "type": "topic" }],
        "policies": [{ "name": "ttl", "pattern": "^none$", "definition": { "message-ttl": 1000 } }],
    });
    fixture
        .ok("POST /api/definitions", &definitions.to_string())
        .await;
    let exported = fixture.ok("GET /api/definitions/%2F", "").await;
    assert_eq!(names(&exported["exchanges"]), ["events"]);
    assert_eq!(names(&exported["policies"]), ["ttl"]);
    assert_eq!(exported["queues"][0]["durable"], true);
    assert_eq!(exported["bindings"][0]["routing_key"], "a.#");
    let imported = fixture
        .call("other", "POST /api/definitions", &exported.to_string())
        .await;
    assert_eq!(imported.status, 204, "{imported:?}");
    assert_eq!(
        fixture.call("other", "GET /api/definitions/%2F", "").await.body,
        exported
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_into_one_virtual_host_keeps_existing_queues_and_skips_users() {
    let fixture = Fixture::start().await;
    fixture.ok("POST /api/v1/queues", r#"{"name": "jobs"}"#).await;
    let definitions =
        json!({ "users": [{ "name": "ann" }], "queues": [{ "name": "jobs", "auto_delete": true }] });
    let response = fixture
        .ok("POST /api/definitions/%2F", &definitions.to_string())
        .await;
    let warning = response["warning"].as_str().unwrap();
    assert!(
        warning.contains("not imported: users") && warning.contains("queues[0]"),
        "{warning}"
    );
    assert_eq!(
        fixture.ok("GET /api/queues/%2F/jobs", "").await["auto_delete"],
        false
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_continues_after_invalid_items_until_100_have_failed() {
    let fixture = Fixture::start().await;
    for (invalid, name) in [(99, "reached"), (100, "not-reached")] {
        let mut queues = vec![json!({}); invalid];
        queues.push(json!({ "name": name }));
        let response = fixture
            .call(
                "admin",
                "POST /api/definitions",
                &json!({ "queues": queues }).to_string(),
            )
            .await;
        assert_eq!(response.status, 400);
        assert!(
            response.body["reason"]
                .as_str()
                .unwrap()
                .starts_with("queues[0]: "),
            "{response:?}"
        );
    }
    assert_eq!(names(&fixture.ok("GET /api/queues", "").await), ["reached"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn grants_of_the_admin_api_are_described_and_never_overridden() {
    let fixture = Fixture::start().await;
    let nothing = r#"{"configure": "", "write": "", "read": ""}"#;
    fixture
        .ok(
            "PUT /api/v1/users/ann",
            r#"{"password": "p", "full_access": true}"#,
        )
        .await;
    assert_eq!(
        fixture.ok("GET /api/permissions/%2F/ann", "").await["write"],
        ".*"
    );
    for method in ["PUT", "DELETE"] {
        let response = fixture
            .call("admin", &format!("{method} /api/permissions/%2F/ann"), nothing)
            .await;
        assert_eq!(response.status, 400, "{response:?}");
    }
    fixture
        .ok(
            "PUT /api/v1/users/ann",
            r#"{"permissions": {"publish": {"allow": ["a.>"]}}}"#,
        )
        .await;
    fixture.ok("PUT /api/permissions/%2F/ann", nothing).await;
    assert_eq!(fixture.ok("GET /api/permissions/%2F/ann", "").await["write"], "");
    fixture.ok("DELETE /api/permissions/%2F/ann", "").await;
    assert_eq!(
        fixture.ok("GET /api/permissions/%2F/ann", "").await["write"],
        "allow: a.>"
    );
    assert_eq!(
        fixture.ok("GET /api/users/without-permissions", "").await,
        json!([])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restricted_administrator_cannot_grant_expressions() {
    let fixture = Fixture::start().await;
    fixture
        .ok("PUT /api/users/ann", r#"{"password": "p", "tags": ""}"#)
        .await;
    let secret = r#"{"configure": "", "write": "", "read": "secret"}"#;
    assert_eq!(
        fixture
            .call("limited", "PUT /api/permissions/%2F/ann", secret)
            .await
            .status,
        401
    );
    assert_eq!(fixture.ok("GET /api/users/ann/permissions", "").await, json!([]));
}
