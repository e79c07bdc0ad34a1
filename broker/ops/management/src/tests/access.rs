//! Tests admin roles, account isolation, login sessions and the audit log.

use mainstem_core::auth::Role;
use mainstem_core::config::Credential;
use serde_json::json;

use super::fixture::{Fixture, PASSWORD, Response, names, users};

const CSRF: &str = "X-Mainstem-Console: 1";

async fn log_in(fixture: &Fixture, user: &str, password: &str, headers: &[&str]) -> Response {
    let body = json!({ "user": user, "password": password }).to_string();
    fixture.send("POST /api/v1/login", headers, &body).await
}

fn set_cookie(response: &Response) -> &str {
    let mut headers = response.head.lines().filter_map(|line| line.split_once(": "));
    headers
        .find(|(name, _)| name.eq_ignore_ascii_case("set-cookie"))
        .unwrap()
        .1
}

/// Logs in, and returns the header that a browser would then send.
async fn session_of(fixture: &Fixture, user: &str) -> String {
    let response = log_in(fixture, user, PASSWORD, &[CSRF]).await;
    format!("Cookie: {}", set_cookie(&response).split(';').next().unwrap())
}

#[tokio::test]
async fn reading_needs_credentials_and_a_role() {
    let fixture = Fixture::start().await;
    assert_eq!(fixture.send("GET /api/v1/queues", &[], "").await.status, 401);
    for (user, status) in [("nobody", 401), ("guest", 403), ("viewer", 200), ("system", 200)] {
        assert_eq!(
            fixture.call(user, "GET /api/v1/queues", "").await.status,
            status,
            "{user}"
        );
    }
}

#[tokio::test]
async fn only_an_administrator_creates_deletes_and_audits() {
    let fixture = Fixture::start().await;
    for (request, body) in [
        ("POST /api/v1/queues", r#"{"name": "a"}"#),
        ("POST /api/v1/streams", r#"{"name": "a"}"#),
        ("POST /api/v1/buckets", r#"{"name": "a"}"#),
        ("POST /api/v1/topics", r#"{"name": "a"}"#),
        ("POST /api/v1/exchanges", r#"{"name": "a", "type": "direct"}"#),
        ("DELETE /api/v1/queue?name=a", ""),
        ("DELETE /api/v1/stream?name=a", ""),
        ("DELETE /api/v1/bucket?name=a&kind=kv", ""),
        ("DELETE /api/v1/topic?name=a", ""),
        ("DELETE /api/v1/exchange?name=a", ""),
        ("DELETE /api/v1/binding?id=1-1", ""),
        ("DELETE /api/v1/consumer?stream=a&name=a", ""),
        ("DELETE /api/v1/group?name=a", ""),
        ("GET /api/v1/audit", ""),
    ] {
        let response = fixture.call("operator", request, body).await;
        assert_eq!(response.status, 403, "{request}: {response:?}");
    }
}

#[tokio::test]
async fn purging_needs_an_operator() {
    let fixture = Fixture::start().await;
    for kind in ["queue", "stream", "bucket", "topic"] {
        let request = format!("POST /api/v1/{kind}/purge?name=missing&kind=kv");
        assert_eq!(fixture.call("viewer", &request, "").await.status, 403, "{kind}");
        assert_eq!(fixture.call("operator", &request, "").await.status, 404, "{kind}");
    }
}

#[tokio::test]
async fn a_role_adds_no_permission() {
    let fixture = Fixture::start().await;
    for name in ["public", "secret"] {
        let body = json!({ "name": name }).to_string();
        fixture.ok("POST /api/v1/queues", &body).await;
        fixture.ok("POST /api/v1/topics", &body).await;
    }
    for (name, status) in [("public", 200), ("secret", 403)] {
        let request = format!("POST /api/v1/queue/purge?name={name}");
        assert_eq!(
            fixture.call("limited", &request, "").await.status,
            status,
            "{name}"
        );
    }
    let topics = fixture.call("limited", "GET /api/v1/topics", "").await.body;
    assert_eq!(names(&topics["items"]), ["public"]);
}

#[tokio::test]
async fn only_a_system_user_selects_another_account() {
    let fixture = Fixture::start().await;
    fixture.ok("POST /api/v1/queues", r#"{"name": "jobs"}"#).await;
    assert_eq!(
        fixture.call("other", "GET /api/v1/queues", "").await.body["total"],
        0
    );
    assert_eq!(
        fixture
            .call("other", "GET /api/v1/queues?account=A", "")
            .await
            .status,
        403
    );
    assert_eq!(
        fixture
            .call("system", "GET /api/v1/queues?account=A", "")
            .await
            .body["total"],
        1
    );
}

#[tokio::test]
async fn login_needs_the_password_a_role_and_the_csrf_header() {
    let fixture = Fixture::start().await;
    for (user, password, headers, status) in [
        ("viewer", PASSWORD, &[CSRF][..], 204),
        ("viewer", "wrong", &[CSRF], 401),
        ("guest", PASSWORD, &[CSRF], 403),
        ("viewer", PASSWORD, &[], 403),
    ] {
        assert_eq!(
            log_in(&fixture, user, password, headers).await.status,
            status,
            "{user} {password} {headers:?}"
        );
    }
}

#[tokio::test]
async fn the_cookie_is_secure_only_if_the_browser_uses_https() {
    let fixture = Fixture::start().await;
    for (header, is_secure) in [
        ("X-Forwarded-Proto: http", false),
        ("X-Forwarded-Proto: https", true),
    ] {
        let response = log_in(&fixture, "viewer", PASSWORD, &[CSRF, header]).await;
        let attributes: Vec<_> = set_cookie(&response).split("; ").collect();
        for expected in ["HttpOnly", "SameSite=Strict", "Max-Age=43200"] {
            assert!(attributes.contains(&expected), "{attributes:?}");
        }
        assert_eq!(attributes.contains(&"Secure"), is_secure, "{header}");
    }
}

#[tokio::test]
async fn a_session_ends_with_its_logout() {
    let fixture = Fixture::start().await;
    let ended = session_of(&fixture, "viewer").await;
    let kept = session_of(&fixture, "viewer").await;
    assert_eq!(
        fixture
            .send("POST /api/v1/logout", &[&ended, CSRF], "")
            .await
            .status,
        204
    );
    assert_eq!(
        fixture.send("GET /api/v1/session", &[&ended], "").await.status,
        401
    );
    assert_eq!(
        fixture.send("GET /api/v1/session", &[&kept], "").await.body["user"],
        "viewer"
    );
}

#[tokio::test]
async fn a_reload_changes_a_sessions_role_and_a_new_password_ends_it() {
    let fixture = Fixture::start().await;
    let service = &fixture.service;
    let cookie = session_of(&fixture, "admin").await;
    let mut auth = users();
    auth.users[0].admin_role = Some(Role::Viewer);
    service.access.reload(&auth, &service.node.accounts);
    assert_eq!(
        fixture.send("GET /api/v1/session", &[&cookie], "").await.body["role"],
        "viewer"
    );
    auth.users[0].credential = Credential::Password("changed".to_owned());
    service.access.reload(&auth, &service.node.accounts);
    assert_eq!(
        fixture.send("GET /api/v1/session", &[&cookie], "").await.status,
        401
    );
}

#[tokio::test]
async fn each_attempted_change_is_audited_once_and_reads_are_not() {
    let fixture = Fixture::start().await;
    let mut audit = fixture.service.access.audit.subscribe();
    fixture.ok("POST /api/v1/queues", r#"{"name": "jobs"}"#).await;
    fixture.ok("GET /api/v1/queues", "").await;
    fixture
        .call("viewer", "POST /api/v1/queue/purge?name=jobs", "")
        .await;
    fixture
        .call("operator", "POST /api/v1/queue/purge?name=missing", "")
        .await;
    let entries: Vec<_> = std::iter::from_fn(|| audit.try_recv().ok())
        .map(|(_, entry)| {
            format!(
                "{} {} {} {}",
                entry.user,
                entry.action,
                entry.target,
                entry.outcome.name()
            )
        })
        .collect();
    assert_eq!(
        entries,
        [
            "admin queue.create jobs ok",
            "viewer queue.purge jobs refused",
            "operator queue.purge missing failed"
        ]
    );
}
