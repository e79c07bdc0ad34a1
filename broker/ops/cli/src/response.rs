//! Parses the server's JSON API responses into typed values.

use std::ops::Deref;

use anyhow::{Context as _, Result};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::Server;

/// A `T` with the JSON that it was read from. It serializes as that JSON, so `--json` prints the fields that `T` lacks too.
#[derive(Clone, Debug, Default)]
pub struct WithJson<T> {
    pub typed: T,
    pub json: Value,
}

impl<T> Deref for WithJson<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.typed
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for WithJson<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        let typed = T::deserialize(&json).map_err(D::Error::custom)?;
        Ok(Self { typed, json })
    }
}

impl<T> Serialize for WithJson<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

/// The name of an enum's variant in JSON.
pub fn name_of(variant: &impl Serialize) -> String {
    crate::print::text(&serde_json::json!(variant))
}

/// The enum's variant that has this name in JSON.
pub fn named<T: DeserializeOwned>(name: &str) -> Result<T> {
    Ok(T::deserialize(Value::from(name))?)
}

/// An error that the JetStream API reports.
#[derive(Debug, Deserialize, thiserror::Error)]
#[error("{} ({})", .description.as_deref().unwrap_or("unknown error"), .err_code)]
pub struct ApiError {
    description: Option<String>,
    #[serde(default)]
    pub err_code: u64,
}

impl Server {
    /// Sends a JetStream API request. `subject` excludes the API prefix. An error response becomes an [`ApiError`].
    pub(crate) async fn api_request<T: DeserializeOwned>(
        &self,
        subject: &str,
        request: &impl Serialize,
    ) -> Result<T> {
        #[derive(Deserialize)]
        struct Outcome {
            error: Option<ApiError>,
        }
        let response: WithJson<Outcome> = self.context.request(subject.to_owned(), request).await?;
        match response.typed.error {
            Some(error) => Err(error.into()),
            None => T::deserialize(response.json).with_context(|| format!("invalid response to {subject}")),
        }
    }
}

/// Turns the API error `err_code` into `None`.
pub fn none_if<T>(err_code: u64, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if matches!(error.downcast_ref(), Some(ApiError { err_code: code, .. }) if *code == err_code) => {
            Ok(None)
        }
        other => other.map(Some),
    }
}
