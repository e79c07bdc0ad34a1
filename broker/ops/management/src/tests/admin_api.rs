//! Tests the admin API's list endpoints and input validation.

use serde_json::json;

use super::fixture::{Fixture, names};

#[tokio::test]
async fn a_list_is_searched_then_sorted_then_paged() {
    let fixture = Fixture::start().await;
    for name in ["jobs-2", "mail", "jobs-1", "jobs-3"] {
        fixture
            .ok("POST /api/v1/queues", &json!({ "name": name }).to_string())
            .await;
    }
    for (query, expected, total) in [
        ("", &["jobs-1", "jobs-2", "jobs-3", "mail"][..], 4),
        ("sort=-name&limit=2", &["mail", "jobs-3"], 4),
        ("offset=1&limit=2", &["jobs-2", "jobs-3"], 4),
        ("search=OBS&sort=-name&offset=1", &["jobs-2", "jobs-1"], 3),
        ("offset=9&limit=1000", &[], 4),
    ] {
        let page = fixture.ok(&format!("GET /api/v1/queues?{query}"), "").await;
        assert_eq!(names(&page["items"]), expected, "{query}");
        assert_eq!(page["total"], total, "{query}");
    }
}

#[tokio::test]
async fn invalid_list_parameters_are_refused() {
    let fixture = Fixture::start().await;
    for list in [
        "queues?limit=1001",
        "queues?offset=-1",
        "queues?sort=type",
        "exchanges?sort=-messages",
    ] {
        let response = fixture.call("viewer", &format!("GET /api/v1/{list}"), "").await;
        assert_eq!(response.status, 400, "{list}");
        assert_eq!(response.body["status"], 400, "{list}");
        assert!(response.body["error"].is_string(), "{list}");
    }
}

#[tokio::test]
async fn the_streams_of_queues_and_topics_are_neither_listed_nor_deleted_as_streams() {
    let fixture = Fixture::start().await;
    fixture.ok("POST /api/v1/queues", r#"{"name": "jobs"}"#).await;
    fixture
        .ok("POST /api/v1/topics", r#"{"name": "orders", "partitions": 2}"#)
        .await;
    assert_eq!(fixture.ok("GET /api/v1/streams", "").await["total"], 0);
    assert_eq!(
        names(&fixture.ok("GET /api/v1/topics", "").await["items"]),
        ["orders"]
    );
    for request in [
        "DELETE /api/v1/stream?name=orders",
        "POST /api/v1/stream/purge?name=%24QUEUE_jobs",
    ] {
        assert_eq!(fixture.call("admin", request, "").await.status, 409, "{request}");
    }
}

#[tokio::test]
async fn invalid_resources_are_refused() {
    let fixture = Fixture::start().await;
    for (list, body) in [
        ("queues", json!({ "name": "" })),
        (
            "queues",
            json!({ "name": "a", "arguments": { "x-message-ttl": -1 } }),
        ),
        ("streams", json!({ "name": "a.b" })),
        ("streams", json!({ "name": "KV_a" })),
        ("streams", json!({ "name": "$QUEUE_a" })),
        ("buckets", json!({ "name": "a/b" })),
        ("buckets", json!({ "name": "a", "history": 0 })),
        ("buckets", json!({ "name": "a", "history": 65 })),
        ("topics", json!({ "name": "a b" })),
        ("topics", json!({ "name": "a", "partitions": 0 })),
        (
            "exchanges",
            json!({ "name": "a", "type": "headers", "arguments": { "list": [1] } }),
        ),
    ] {
        let response = fixture
            .call("admin", &format!("POST /api/v1/{list}"), &body.to_string())
            .await;
        assert_eq!(response.status, 400, "{list} {body}: {response:?}");
    }
}

#[tokio::test]
async fn creating_a_queue_again_succeeds_only_with_the_same_settings() {
    let fixture = Fixture::start().await;
    for (length, status) in [(5, 204), (5, 204), (6, 409)] {
        let body = json!({ "name": "../a", "arguments": { "x-max-length": length } }).to_string();
        assert_eq!(
            fixture.call("admin", "POST /api/v1/queues", &body).await.status,
            status,
            "{length}"
        );
    }
    let queue = fixture.ok("GET /api/v1/queue?name=..%2Fa", "").await;
    assert_eq!(queue["arguments"]["x-max-length"], 5);
    assert_eq!(queue["durable"], true);
}

#[tokio::test]
async fn deleting_what_does_not_exist_is_reported() {
    let fixture = Fixture::start().await;
    for item in [
        "queue?name=a",
        "exchange?name=a",
        "stream?name=a",
        "topic?name=a",
        "binding?id=1-1",
    ] {
        assert_eq!(
            fixture
                .call("admin", &format!("DELETE /api/v1/{item}"), "")
                .await
                .status,
            404,
            "{item}"
        );
    }
}
