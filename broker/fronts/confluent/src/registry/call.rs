//! A request's parameters and body.

use std::collections::HashMap;

use axum::body::Bytes;
use axum::extract::{FromRequest, Path, Query, Request};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use front_http_common::{Caller, Rejection, media_type};
use mainstem_schema_registry::{
    Code, Definition, Deleted, Error, Reference, Registry, Scope, Submission, View, compute,
};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::registry::render::{Failure, MEDIA_TYPES, Reply};

const MAX_METADATA_BYTES: usize = 64 << 10;

pub struct RegistryRequest {
    pub scope: Scope,
    path: HashMap<String, String>,
    query: Vec<(String, String)>,
    headers: HeaderMap,
    body: Bytes,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaBody {
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    metadata: Option<Box<RawValue>>,
    rule_set: Option<Box<RawValue>>,
    id: Option<i32>,
    version: Option<i32>,
    deleted: Option<bool>,
}

impl FromRequest<Registry> for RegistryRequest {
    type Rejection = Response;

    async fn from_request(request: Request, registry: &Registry) -> Result<Self, Response> {
        let (caller, Path(path), Query(query), headers, body) =
            <(Caller, Path<_>, Query<_>, HeaderMap, Bytes) as FromRequest<Registry>>::from_request(
                request, registry,
            )
            .await?;
        Ok(Self {
            scope: registry.scope(&caller.principal),
            path,
            query,
            headers,
            body,
        })
    }
}

impl RegistryRequest {
    /// Runs `render` on a current snapshot, off the async runtime.
    pub async fn read(self, render: fn(&Self, &View) -> Reply) -> Reply {
        let view = self.scope.view().await?;
        compute(move || render(&self, &view)).await?
    }

    /// Returns the path parameter `name`, or an empty string if the route has none.
    pub fn path(&self, name: &str) -> &str {
        self.path.get(name).map_or("", String::as_str)
    }

    pub fn subject(&self) -> &str {
        self.path("subject")
    }

    pub fn query_values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.query
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| &**value)
    }

    pub fn query(&self, name: &'static str) -> Option<&str> {
        self.query_values(name).next()
    }

    pub fn flag(&self, name: &'static str) -> bool {
        self.query(name)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub fn deleted_filter(&self) -> Deleted {
        match (self.flag("deletedOnly"), self.flag("deleted")) {
            (true, _) => Deleted::Only,
            (_, true) => Deleted::Include,
            _ => Deleted::Exclude,
        }
    }

    /// Whether the client has opted in to newer response fields. Older clients fail on fields that they do not know.
    pub fn accepts_new_fields(&self) -> bool {
        self.headers.contains_key("confluent-accept-unknown-properties")
    }

    /// Applies `offset` and `limit`. A negative limit means no limit.
    pub fn paginate<I: Iterator>(&self, items: I) -> Result<impl Iterator<Item = I::Item> + use<I>, Failure> {
        let number = |name| match self.query(name).map_or(Ok(0), str::parse::<i64>) {
            Ok(number) => Ok(usize::try_from(number).ok().filter(|number| *number > 0)),
            Err(_) => Err(Rejection::new(
                StatusCode::BAD_REQUEST,
                format!("{name} must be an integer"),
            )),
        };
        Ok(items
            .skip(number("offset")?.unwrap_or(0))
            .take(number("limit")?.unwrap_or(usize::MAX)))
    }

    pub fn body<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Failure> {
        if media_type(&self.headers)
            .is_some_and(|found| !MEDIA_TYPES.contains(&&*found) && found != "application/octet-stream")
        {
            return Err(StatusCode::UNSUPPORTED_MEDIA_TYPE.into());
        }
        Ok(front_http_common::parse_json(&self.body)?)
    }

    pub fn submission(&self) -> Result<Submission, Failure> {
        let body: SchemaBody = self.body()?;
        let format = body
            .schema_type
            .filter(|name| !name.is_empty())
            .map(|name| name.parse());
        Ok(Submission {
            definition: Definition {
                format: format.transpose().map_err(Error::from)?.unwrap_or_default(),
                schema: body.schema.unwrap_or_default(),
                references: body.references.unwrap_or_default(),
                metadata: canonical_json(body.metadata, "metadata", Code::InvalidSchema)?,
                rule_set: canonical_json(body.rule_set, "ruleSet", Code::InvalidRuleSet)?,
                ..Definition::default()
            },
            normalize: self.flag("normalize"),
            // Clients send -1 or 0 for none.
            id: body.id.filter(|id| *id > 0).map(i32::unsigned_abs),
            version: body.version.filter(|version| *version > 0).map(i32::unsigned_abs),
            is_forced: self.flag("import"),
            is_deleted: body.deleted == Some(true),
        })
    }
}

/// Returns a JSON object's text with its keys sorted and its null members removed.
fn canonical_json(raw: Option<Box<RawValue>>, name: &str, code: Code) -> Result<Option<String>, Error> {
    let Some(raw) = raw else { return Ok(None) };
    let object = Some(raw.get())
        .filter(|text| text.len() <= MAX_METADATA_BYTES)
        .and_then(|text| serde_json::from_str(text).ok());
    let mut object: Map<String, Value> = object.ok_or_else(|| {
        code.with_message(format!(
            "{name} must be an object of at most {MAX_METADATA_BYTES} bytes"
        ))
    })?;
    object.retain(|_, value| !value.is_null());
    Ok(Some(Value::Object(object).to_string()))
}
