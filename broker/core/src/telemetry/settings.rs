//! What to trace, and how much.

use super::TraceId;

/// Stands for the trace ID in [`TraceSettings::viewer_url`].
pub const TRACE_ID_PLACEHOLDER: &str = "{trace_id}";

/// The settings of tracing that do not concern the collector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceSettings {
    /// The span rate limit of each account on this node. At least 1.
    pub max_spans_per_second: u32,
    /// The maximum number of finished spans that wait for the exporter. At least 1.
    pub queue_size: usize,
    /// The maximum number of spans in one request to the collector. At least 1.
    pub batch_size: usize,
    /// The sampling rules. For a message without a trace context, the first matching rule decides whether to start a trace.
    pub rules: Vec<SamplingRule>,
    /// The address of a trace in the user's trace viewer: an `http` or `https` URL that contains [`TRACE_ID_PLACEHOLDER`].
    pub viewer_url: Option<String>,
    /// Whether spans include the keys of Kafka records.
    pub record_keys: bool,
}

impl Default for TraceSettings {
    fn default() -> Self {
        Self {
            max_spans_per_second: 10_000,
            queue_size: 32_768,
            batch_size: 512,
            rules: Vec::new(),
            viewer_url: None,
            record_keys: true,
        }
    }
}

impl TraceSettings {
    /// The address at which the viewer shows `trace`.
    pub fn link(&self, trace: TraceId) -> Option<String> {
        let template = self.viewer_url.as_ref()?;
        Some(template.replace(TRACE_ID_PLACEHOLDER, &trace.to_string()))
    }
}

/// A rule that starts traces for a fraction of the messages that have no trace context.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SamplingRule {
    /// The account that the rule applies to, or `None` for every account.
    pub account: Option<String>,
    /// The subjects that the rule applies to, as a valid filter.
    pub subject: String,
    pub ratio: Ratio,
}

/// A probability, in billionths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ratio(u32);

impl Ratio {
    pub const ALWAYS: Self = Self(1_000_000_000);

    /// Converts a fraction to a ratio. Returns `None` unless `fraction` is between 0 and 1.
    pub fn new(fraction: f64) -> Option<Self> {
        let billionths = (fraction * f64::from(Self::ALWAYS.0)).round();
        (0.0..=1.0).contains(&fraction).then_some(Self(billionths as u32))
    }

    pub fn fraction(self) -> f64 {
        f64::from(self.0) / f64::from(Self::ALWAYS.0)
    }

    /// Returns true with this probability.
    pub fn draw(self) -> bool {
        rand::random_ratio(self.0, Self::ALWAYS.0)
    }
}
