//! Tests the HTTP statuses of errors, and the JSON encoding of numbers.

use axum::response::IntoResponse;
use mainstem_auth::{ChangeError, Outcome};
use mainstem_streams::Error as StreamError;
use wire_kafka::ErrorCode;

use crate::Error;
use crate::http::Json;
use crate::model::U64;

#[test]
fn errors_of_other_layers_keep_their_meaning_as_statuses() {
    let errors: [(Error, u16); 12] = [
        (StreamError::BadRequest.into(), 400),
        (ErrorCode::INVALID_CONFIG.into(), 400),
        (ErrorCode::GROUP_AUTHORIZATION_FAILED.into(), 403),
        (StreamError::ConsumerNotFound.into(), 404),
        (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into(), 404),
        (StreamError::SubjectsOverlap.into(), 409),
        (ErrorCode::NON_EMPTY_GROUP.into(), 409),
        (ErrorCode::MESSAGE_TOO_LARGE.into(), 413),
        (StreamError::MaximumStreams.into(), 429),
        (StreamError::NotAvailable.into(), 503),
        (ErrorCode::NOT_LEADER_OR_FOLLOWER.into(), 503),
        (ErrorCode::COORDINATOR_NOT_AVAILABLE.into(), 503),
    ];
    for (error, status) in errors {
        assert_eq!(error.kind.status(), status, "{error}");
    }
}

#[test]
fn a_change_that_may_have_taken_effect_is_a_504_with_an_unknown_outcome() {
    for error in [
        Error::from(StreamError::OutcomeUnknown),
        ErrorCode::REQUEST_TIMED_OUT.into(),
    ] {
        assert_eq!(error.kind.status(), 504, "{error}");
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    }
}

#[tokio::test]
async fn numbers_that_javascript_would_round_are_strings() {
    let limit = 1_i64 << 53;
    let response = Json((limit - 1, limit, 1 - limit, -limit, u64::MAX, U64(7))).into_response();
    let body = axum::body::to_bytes(response.into_body(), usize::MAX)
        .await
        .unwrap();
    assert_eq!(
        body,
        r#"[9007199254740991,"9007199254740992",-9007199254740991,"-9007199254740992","18446744073709551615","7"]"#
    );
}

#[test]
fn a_sequence_is_read_from_a_number_or_a_string() {
    for (json, expected) in [
        ("7", Some(7)),
        (r#""18446744073709551615""#, Some(u64::MAX)),
        ("-1", None),
        ("1.5", None),
        (r#""x""#, None),
    ] {
        assert_eq!(serde_json::from_str(json).ok(), expected.map(U64), "{json}");
    }
}
