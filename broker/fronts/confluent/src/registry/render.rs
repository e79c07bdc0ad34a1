//! Response bodies.

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use front_http_common::Rejection;
use mainstem_schema_registry::{Code, Error, Format, Guid, Version, View};
use serde_json::{Value, json};

use crate::registry::call::RegistryRequest;

pub const MEDIA_TYPES: [&str; 3] = [
    "application/vnd.schemaregistry.v1+json",
    "application/vnd.schemaregistry+json",
    "application/json",
];
const MAX_LIST_BYTES: usize = 32 << 20;

pub type Reply = Result<String, Failure>;

pub struct Failure {
    status: StatusCode,
    code: u32,
    message: String,
}

impl From<Error> for Failure {
    fn from(Error { code, message }: Error) -> Self {
        let status = StatusCode::from_u16(code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self {
            status,
            code: code.number(),
            message,
        }
    }
}

impl From<Rejection> for Failure {
    fn from(Rejection { status, message }: Rejection) -> Self {
        Self {
            status,
            code: status.as_u16().into(),
            message,
        }
    }
}

impl From<StatusCode> for Failure {
    fn from(status: StatusCode) -> Self {
        Rejection::new(status, format!("HTTP {status}")).into()
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let body = json!({"error_code": self.code, "message": self.message});
        (self.status, [(CONTENT_TYPE, MEDIA_TYPES[0])], body.to_string()).into_response()
    }
}

/// Serializes a response body, omitting a top-level object's null members.
pub fn reply(mut body: Value) -> Reply {
    if let Some(object) = body.as_object_mut() {
        object.retain(|_, value| !value.is_null());
    }
    Ok(body.to_string())
}

pub fn render_array(items: impl Iterator<Item = Reply>) -> Reply {
    let mut out = String::from("[");
    for item in items {
        out.extend([if out.len() > 1 { "," } else { "" }, &item?]);
        if out.len() > MAX_LIST_BYTES {
            return Err(Code::TooLarge
                .with_message(format!(
                    "The list exceeds {MAX_LIST_BYTES} bytes: use offset and limit"
                ))
                .into());
        }
    }
    Ok(out + "]")
}

pub fn parse_object(text: Option<&String>) -> Value {
    text.and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

fn format_guid(guid: Guid) -> String {
    uuid::Uuid::from_u128(guid).to_string()
}

impl RegistryRequest {
    /// Renders the requested page of `items` as a JSON array.
    pub fn render_page(&self, items: impl IntoIterator<Item: Into<Value>>) -> Reply {
        render_array(self.paginate(items.into_iter())?.map(|item| reply(item.into())))
    }

    /// Returns the schema's text, in the `format` that the query asks for.
    pub fn schema_text(&self, view: &View, version: &Version) -> Reply {
        Ok(match (version.definition.format, self.query("format")) {
            (Format::Protobuf, Some("serialized")) => view.parse(version)?.serialized(),
            (Format::Avro, Some("resolved")) => view.resolved_avro(version)?,
            _ => version.definition.schema.clone(),
        })
    }

    pub fn schema_json(&self, view: &View, version: &Version) -> Result<Value, Failure> {
        let definition = &version.definition;
        Ok(json!({
            "schema": self.schema_text(view, version)?,
            "schemaType": Some(definition.format).filter(|format| *format != Format::Avro || self.accepts_new_fields()),
            "references": Some(&definition.references).filter(|references| !references.is_empty()),
            "metadata": parse_object(definition.metadata.as_ref()),
            "ruleSet": parse_object(definition.rule_set.as_ref()),
            "guid": self.accepts_new_fields().then(|| format_guid(version.guid)),
        }))
    }

    pub fn render_version(&self, view: &View, version: &Version) -> Reply {
        let mut body = self.schema_json(view, version)?;
        body["subject"] = json!(version.subject);
        body["version"] = json!(version.version);
        body["id"] = json!(version.id);
        body["deleted"] = json!(self.accepts_new_fields().then_some(version.deleted));
        reply(body)
    }

    /// Builds the response to a registration. It omits the schema, so that the client keeps its own form of it.
    pub fn render_registration(
        &self,
        Version {
            id, version, guid, ..
        }: Version,
    ) -> Reply {
        reply(if self.accepts_new_fields() {
            json!({"id": id, "version": version, "guid": format_guid(guid)})
        } else {
            json!({"id": id})
        })
    }
}
