//! Translates the JSON options of a system request into the equivalent HTTP query, whose parameters have different names.

use mainstem_monitoring::Query;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::envelope::ServerInfo;

/// A request's JSON body.
pub(super) type Options = Map<String, Value>;

/// An endpoint's options, as pairs of JSON name and query parameter name.
type OptionNames = &'static [(&'static str, &'static str)];

const CONNZ_OPTIONS: OptionNames = &[
    ("sort", "sort"),
    ("auth", "auth"),
    ("offset", "offset"),
    ("limit", "limit"),
    ("cid", "cid"),
    ("mqtt_client", "mqtt_client"),
    ("state", "state"),
    ("user", "user"),
    ("acc", "acc"),
    ("filter_subject", "filter_subject"),
];
const JSZ_OPTIONS: OptionNames = &[
    ("account", "acc"),
    ("accounts", "accounts"),
    ("streams", "streams"),
    ("consumer", "consumers"),
    ("config", "config"),
    ("leader_only", "leader-only"),
    ("stream_leader_only", "stream-leader-only"),
    ("raft", "raft"),
    ("offset", "offset"),
    ("limit", "limit"),
];
const SUBSZ_OPTIONS: OptionNames = &[
    ("offset", "offset"),
    ("limit", "limit"),
    ("account", "acc"),
    ("test", "test"),
];
const HEALTHZ_OPTIONS: OptionNames = &[
    ("js-enabled", "js-enabled"),
    ("js-enabled-only", "js-enabled-only"),
    ("js-server-only", "js-server-only"),
    ("js-meta-only", "js-meta-only"),
    ("account", "account"),
    ("stream", "stream"),
    ("consumer", "consumer"),
    ("details", "details"),
];
const ACCOUNT_OPTION: OptionNames = &[("account", "acc")];
const RAFTZ_OPTIONS: OptionNames = &[("account", "acc"), ("group", "group")];

/// Connection states, indexed by their number in JSON.
const STATES: [&str; 3] = ["open", "closed", "any"];

/// Parses a request body. An empty body counts as `{}`.
///
/// # Errors
/// The body is not a JSON object.
pub(super) fn read(body: &[u8]) -> Result<Options, String> {
    if body.trim_ascii().is_empty() {
        return Ok(Map::new());
    }
    mainstem_text::json::from_slice(body).map_err(|problem| problem.to_string())
}

/// Builds the HTTP query for `path` that is equivalent to `options`.
pub(super) fn query(path: &str, options: &Options) -> Query {
    let names = match path {
        "/connz" => CONNZ_OPTIONS,
        "/jsz" => JSZ_OPTIONS,
        "/subsz" => SUBSZ_OPTIONS,
        "/healthz" => HEALTHZ_OPTIONS,
        "/accountz" | "/leafz" => ACCOUNT_OPTION,
        "/raftz" => RAFTZ_OPTIONS,
        _ => &[],
    };
    let mut query = Query::default();
    if is_set(options, "subscriptions_detail") {
        query.push("subs", "detail".to_owned());
    } else if is_set(options, "subscriptions") {
        query.push("subs", "true".to_owned());
    }
    for (json, name) in names {
        match options.get(*json) {
            Some(Value::Number(state)) if *json == "state" => {
                let state = state.as_u64().and_then(|state| STATES.get(state as usize));
                query.push(name, state.map_or_else(String::new, ToString::to_string));
            }
            Some(Value::String(text)) => query.push(name, text.clone()),
            Some(value @ (Value::Bool(_) | Value::Number(_))) => query.push(name, value.to_string()),
            _ => {}
        }
    }
    query
}

pub(super) fn is_set(options: &Options, name: &str) -> bool {
    options.get(name) == Some(&Value::Bool(true))
}

/// Selects the servers that should respond. Empty fields match every server.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ServerFilter {
    server_name: String,
    cluster: String,
    host: String,
    /// Whether names must be equal rather than substrings.
    exact_match: bool,
    tags: Vec<String>,
    domain: String,
}

impl ServerFilter {
    /// Extracts the filter. If a field has the wrong type, the whole filter is ignored.
    pub(super) fn read(options: &Options) -> Self {
        Self::deserialize(Value::Object(options.clone())).unwrap_or_default()
    }

    pub(super) fn matches(&self, server: &ServerInfo) -> bool {
        let field_matches = |expected: &str, actual: &str| {
            if self.exact_match {
                expected.is_empty() || expected == actual
            } else {
                actual.contains(expected)
            }
        };
        field_matches(&self.server_name, &server.name)
            && field_matches(&self.host, &server.host)
            && field_matches(&self.cluster, &server.cluster)
            // Mainstem reports no server tags, so any tag filter fails.
            && self.tags.is_empty()
            && (self.domain.is_empty() || server.domain.as_deref() == Some(&*self.domain))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn to_query(path: &str, body: &str) -> Query {
        query(path, &read(body.as_bytes()).unwrap())
    }

    #[test]
    fn options_become_a_query() {
        let jsz = to_query(
            "/jsz",
            r#"{"streams":true,"consumer":true,"account":"A","limit":7,"leader_only":false}"#,
        );
        assert_eq!(
            (jsz.get("streams"), jsz.get("consumers")),
            (Some("true"), Some("true"))
        );
        assert_eq!((jsz.get("acc"), jsz.uint("limit")), (Some("A"), Ok(7)));
        assert_eq!(jsz.bool("leader-only"), Ok(false));
        let connz = to_query(
            "/connz",
            r#"{"state":2,"subscriptions_detail":true,"subscriptions":true,"sort":""}"#,
        );
        assert_eq!(
            (connz.get("state"), connz.get("subs")),
            (Some("any"), Some("detail"))
        );
        assert_eq!(connz.get("sort"), None);
        assert_eq!(to_query("/varz", r#"{"streams":true}"#).get("streams"), None);
    }

    #[test]
    fn server_filter_matches_name_cluster_and_domain() {
        let server = ServerInfo {
            name: "n2-east".into(),
            host: "h".into(),
            cluster: "C1".into(),
            ..ServerInfo::default()
        };
        let passes = |body: &str| ServerFilter::read(&read(body.as_bytes()).unwrap()).matches(&server);
        assert!(passes(""));
        assert!(passes(r#"{"server_name":"n2"}"#));
        assert!(!passes(r#"{"server_name":"n2","exact_match":true}"#));
        assert!(passes(
            r#"{"server_name":"n2-east","cluster":"C1","exact_match":true}"#
        ));
        assert!(!passes(r#"{"cluster":"C2"}"#));
        assert!(!passes(r#"{"tags":["x"]}"#));
        assert!(!passes(r#"{"domain":"hub"}"#));
    }

    #[test]
    fn non_object_body_is_refused() {
        assert!(read(b"{bad").is_err());
        assert!(read(b"[]").is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_a_panic(body: Vec<u8>) {
            if let Ok(options) = read(&body) {
                let _ = query("/connz", &options);
                let _ = ServerFilter::read(&options);
            }
        }
    }
}
