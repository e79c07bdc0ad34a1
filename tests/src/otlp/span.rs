//! Spans as the receiver reports them, and the trees that they form.

use std::collections::HashSet;
use std::fmt;

use serde_json::Value;

/// Returns the `traceparent` of a sampled span.
#[must_use]
pub fn traceparent(trace_id: &str, span_id: &str) -> String {
    format!("00-{trace_id}-{span_id}-01")
}

/// An exported trace span. IDs are in lower-case hexadecimal, and times in nanoseconds since the epoch.
#[derive(Clone, Debug)]
pub struct Span {
    pub trace_id: String,
    pub span_id: String,
    /// The parent span's ID, or an empty string for a root span.
    pub parent_id: String,
    pub name: String,
    /// The span kind: `internal`, `server`, `client`, `producer` or `consumer`.
    pub kind: String,
    pub start: u64,
    pub end: u64,
    /// The status message, if the status is an error.
    pub error: Option<String>,
    pub attributes: Value,
    pub resource: Value,
    /// The span's full JSON from the OTLP receiver, which also has `trace_state`, `scope`, `links` and `events`.
    pub json: Value,
}

impl Span {
    pub(super) fn from_json(json: &Value) -> Self {
        let text = |field: &str| json[field].as_str().unwrap_or_default().to_owned();
        Self {
            trace_id: text("trace_id"),
            span_id: text("span_id"),
            parent_id: text("parent_id"),
            name: text("name"),
            kind: text("kind"),
            start: json["start"].as_u64().unwrap_or_default(),
            end: json["end"].as_u64().unwrap_or_default(),
            error: json["error"].as_str().map(str::to_owned),
            attributes: json["attributes"].clone(),
            resource: json["resource"].clone(),
            json: json.clone(),
        }
    }

    /// Returns a string attribute of the span, or else of its resource; empty if neither has it.
    #[must_use]
    pub fn text(&self, key: &str) -> &str {
        let value = self.attributes.get(key).unwrap_or(&self.resource[key]);
        value.as_str().unwrap_or_default()
    }

    /// Returns the span's `messaging.operation.name` attribute.
    #[must_use]
    pub fn operation(&self) -> &str {
        self.text("messaging.operation.name")
    }
}

/// The spans of one trace, by start time. It displays as a tree.
#[derive(Clone, Debug)]
pub struct Trace {
    pub spans: Vec<Span>,
}

impl Trace {
    pub(super) fn select(all: &[Span], trace_id: &str) -> Self {
        let mut spans: Vec<_> = all.iter().filter(|s| s.trace_id == trace_id).cloned().collect();
        spans.sort_by_key(|span| span.start);
        Self { spans }
    }

    /// Returns the spans whose `messaging.operation.name` is `operation`.
    #[must_use]
    pub fn operations(&self, operation: &str) -> Vec<&Span> {
        self.spans.iter().filter(|s| s.operation() == operation).collect()
    }

    #[must_use]
    pub fn parent(&self, span: &Span) -> Option<&Span> {
        self.spans.iter().find(|other| other.span_id == span.parent_id)
    }

    #[must_use]
    pub fn children(&self, span: &Span) -> Vec<&Span> {
        self.spans
            .iter()
            .filter(|s| s.parent_id == span.span_id)
            .collect()
    }

    /// Returns the spans whose parent is not in the trace: the root, if there is one, and all orphans.
    #[must_use]
    pub fn tops(&self) -> Vec<&Span> {
        self.spans.iter().filter(|s| self.parent(s).is_none()).collect()
    }

    /// Returns whether the span IDs are distinct, and all spans descend from the span `parent_id`, which was not exported. With an
    /// empty `parent_id`, they must descend from a single root.
    #[must_use]
    pub fn is_whole(&self, parent_id: &str) -> bool {
        let ids: HashSet<_> = self.spans.iter().map(|span| &span.span_id).collect();
        let tops = self.tops();
        ids.len() == self.spans.len()
            && tops.iter().all(|span| span.parent_id == parent_id)
            && (tops.len() == 1 || (!tops.is_empty() && !parent_id.is_empty()))
    }

    fn write_subtree(&self, f: &mut fmt::Formatter<'_>, span: &Span, depth: usize) -> fmt::Result {
        write!(f, "{}{} [{}]", "  ".repeat(depth), span.name, span.span_id)?;
        if depth == 0 && !span.parent_id.is_empty() {
            write!(f, " under {}", span.parent_id)?;
        }
        if let Some(error) = &span.error {
            write!(f, " failed: {error}")?;
        }
        let service = span.text("service.name");
        writeln!(
            f,
            " {service} {} {}",
            span.text("service.instance.id"),
            span.attributes
        )?;
        // Limit the recursion depth, because duplicate span IDs can form a cycle.
        if depth < self.spans.len() {
            for child in self.children(span) {
                self.write_subtree(f, child, depth + 1)?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tops()
            .into_iter()
            .try_for_each(|top| self.write_subtree(f, top, 0))
    }
}
