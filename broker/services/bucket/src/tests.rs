//! Tests of the client against a scripted server on the loopback interface.

#![allow(clippy::unwrap_used)]

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use mainstem_streams::tier::{Bucket, BucketError, ListedObject};

use crate::{Secret, TieredStorageConfig};

fn config(listener: &TcpListener) -> TieredStorageConfig {
    TieredStorageConfig {
        bucket: Some("b".to_owned()),
        endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
        access_key_id: Some("the-id".to_owned()),
        secret_access_key: Some(Secret("the-secret".to_owned())),
        ..TieredStorageConfig::default()
    }
}

/// Starts a server that sends one of `responses` on each connection, and then stops. Its thread returns the requests.
fn serve(responses: Vec<String>) -> (Arc<dyn Bucket>, JoinHandle<Vec<String>>) {
    serve_with(responses, |config| config)
}

fn serve_with(
    responses: Vec<String>,
    adjust: impl FnOnce(TieredStorageConfig) -> TieredStorageConfig,
) -> (Arc<dyn Bucket>, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let bucket = adjust(config(&listener)).load().unwrap().unwrap().bucket;
    let answer = move |response: String| {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let mut request = String::new();
        while !request.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut request).unwrap(), 0);
        }
        let length = request
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let length: u64 = length.map_or(0, |length| length.parse().unwrap());
        (&mut stream).take(length).read_to_string(&mut request).unwrap();
        stream.get_mut().write_all(response.as_bytes()).unwrap();
        request
    };
    let server = thread::spawn(move || responses.into_iter().map(answer).collect::<Vec<_>>());
    (bucket, server)
}

/// Builds a response. Headers may follow `status`.
fn response(status: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn error(status: &str, code: &str) -> String {
    let body = format!("<Error>\n<Code>{code}</Code><AWSAccessKeyId>the-id</AWSAccessKeyId></Error>");
    response(status, &body)
}

fn failure<T: std::fmt::Debug>(result: Result<T, BucketError>) -> String {
    match result {
        Err(BucketError::Failed(text)) => text,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn an_upload_is_one_put_that_is_repeated_after_a_503() {
    let (bucket, server) = serve(vec![
        error("503 Slow Down", "SlowDown"),
        response("200 OK\r\netag: \"1\"", ""),
    ]);
    let parts = vec![Bytes::from_static(b"ab"), Bytes::from_static(b"cd")];
    assert_eq!(bucket.put("t/k", parts).await, Ok(()));
    for request in server.join().unwrap() {
        assert!(request.starts_with("PUT /b/mainstem/t/k HTTP/1.1"), "{request}");
        assert!(request.contains("Credential=the-id/"), "{request}");
        assert!(request.ends_with("\r\n\r\nabcd"), "{request}");
    }
}

#[tokio::test]
async fn a_range_must_have_the_requested_length() {
    let partial = |body: &str| response("206 Partial Content\r\ncontent-range: bytes 2-5/9", body);
    let (bucket, server) = serve(vec![
        partial("cdef"),
        partial("cde"),
        partial("cdefg"),
        partial("cdef").replace("cdef", "cd"),
        response("206 Partial Content\r\ncontent-range: bytes 2-3/4", "cd"),
        response("200 OK", "abcd"),
    ]);
    assert_eq!(bucket.get("k", 2..6).await, Ok(Bytes::from_static(b"cdef")));
    for _ in 0..5 {
        failure(bucket.get("k", 2..6).await);
    }
    assert!(server.join().unwrap()[0].contains("range: bytes=2-5\r\n"));
}

#[tokio::test]
async fn only_a_missing_key_is_not_found() {
    let (bucket, server) = serve(vec![
        error("404 Not Found", "NoSuchKey"),
        error("404 Not Found", "NoSuchBucket"),
        response("404 Not Found", "a proxy's page"),
        error("404 Not Found", "NoSuchKey"),
        error("404 Not Found", "NoSuchBucket"),
    ]);
    assert_eq!(bucket.get("k", 0..1).await, Err(BucketError::NotFound));
    assert!(failure(bucket.get("k", 0..1).await).contains("NoSuchBucket"));
    failure(bucket.get("k", 0..1).await);
    assert_eq!(bucket.delete("k").await, Ok(()));
    failure(bucket.delete("k").await);
    assert!(server.join().unwrap()[3].starts_with("DELETE /b/mainstem/k "));
}

#[tokio::test]
async fn an_error_has_its_code_but_not_the_rest_of_the_document() {
    let (bucket, _) = serve(vec![error("403 Forbidden", "SignatureDoesNotMatch")]);
    let text = failure(bucket.get("k", 0..1).await);
    assert!(text.ends_with("SignatureDoesNotMatch"), "{text}");
    assert!(!text.contains("the-id") && !text.contains('\n'), "{text}");
}

#[tokio::test]
async fn a_listing_follows_short_pages_and_omits_the_prefix() {
    let page = |key: &str, rest: &str| {
        let body = format!(
            "<ListBucketResult><Contents><Key>mainstem/{key}</Key><Size>7</Size>\
             <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>{rest}</ListBucketResult>"
        );
        response("200 OK", &body)
    };
    let (bucket, server) = serve(vec![
        page("t/2", "<NextContinuationToken>more</NextContinuationToken>"),
        page("t/3", ""),
    ]);
    let expected = ["t/2", "t/3"].map(|key| ListedObject {
        key: key.to_owned(),
        size: 7,
    });
    assert_eq!(bucket.list("t", "t/1").await.unwrap(), expected);
    let requests = server.join().unwrap();
    assert!(
        requests[0].contains("prefix=mainstem%2Ft%2F&start-after=mainstem%2Ft%2F1"),
        "{requests:?}"
    );
}

#[tokio::test]
async fn closed_connections_fail_after_four_attempts() {
    let (bucket, server) = serve(vec![String::new(); 4]);
    failure(bucket.delete("k").await);
    assert_eq!(server.join().unwrap().len(), 4);
}

#[tokio::test]
async fn a_web_identity_is_exchanged_once_and_its_token_stays_out_of_errors() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "the-token").unwrap();
    let credentials = "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
        <AccessKeyId>role-id</AccessKeyId><SecretAccessKey>role-secret</SecretAccessKey><SessionToken>role-session</SessionToken>\
        <Expiration>2999-01-01T00:00:00Z</Expiration>\
        </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";
    let responses = vec![
        error("400 Bad Request", "ExpiredToken"),
        response("200 OK", credentials),
        response("204 No Content", ""),
        response("204 No Content", ""),
    ];
    let (bucket, server) = serve_with(responses, |config| TieredStorageConfig {
        access_key_id: None,
        secret_access_key: None,
        web_identity_token_file: Some(token.path().to_owned()),
        role_arn: Some("the-role".to_owned()),
        sts_endpoint: config.endpoint.clone(),
        ..config
    });
    let text = failure(bucket.delete("k").await);
    assert!(
        text.contains("ExpiredToken") && !text.contains("the-token"),
        "{text}"
    );

    std::fs::write(&token, "renewed").unwrap();
    assert_eq!(bucket.delete("k").await, Ok(()));
    assert_eq!(bucket.delete("k").await, Ok(()));
    let requests = server.join().unwrap();
    for expected in ["RoleArn=the-role", "WebIdentityToken=renewed"] {
        assert!(requests[1].contains(expected), "{requests:?}");
    }
    for expected in ["Credential=role-id/", "x-amz-security-token: role-session"] {
        assert!(requests[3].contains(expected), "{requests:?}");
    }
}

#[test]
fn loading_sends_nothing_and_debug_hides_the_secret() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = config(&listener);
    let text = format!("{config:?} {:?}", config.load().unwrap());
    assert!(!text.contains("the-secret"), "{text}");
    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err());
}
