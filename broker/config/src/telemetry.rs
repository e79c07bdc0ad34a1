//! Reads OpenTelemetry's standard environment variables, and validates the `telemetry` section.
//!
//! Platforms set these variables for every process, whether or not it is meant to use them. So they only fill in keys that no other
//! source has set, and a bad one is a warning.

use mainstem_otlp::Plan;
use mainstem_otlp::config::Signal;
use percent_encoding::percent_decode_str;

use crate::key_table::telemetry::ATTRIBUTE;
use crate::options::Options;
use crate::report::{Origin, Report};
use crate::variables::Variables;

pub const VARIABLE_PREFIX: &str = "OTEL_";
const RESOURCE_ATTRIBUTES: &str = "OTEL_RESOURCE_ATTRIBUTES";

/// How an environment variable's value is converted to the value of its configuration key.
#[derive(Clone, Copy)]
enum Form {
    Same,
    Word,
    Milliseconds,
    /// The variable is an endpoint URL. A gRPC endpoint may lack the scheme.
    Url,
    /// Setting the variable to `true` turns the configuration key off.
    Disables,
    /// Setting the variable to any value turns the configuration key on.
    Enables,
    /// The variable is a list of exporters, and turns the configuration key on if it includes `otlp`.
    Exporters,
}

/// Maps each environment variable, without `OTEL_`, to its key in `telemetry`. A later row overrides an earlier one.
const VARIABLES: &[(&str, &str, Form)] = &[
    ("SDK_DISABLED", "enabled", Form::Disables),
    ("SERVICE_NAME", "service_name", Form::Same),
    ("EXPORTER_OTLP_ENDPOINT", "endpoint", Form::Url),
    ("EXPORTER_OTLP_PROTOCOL", "protocol", Form::Word),
    ("EXPORTER_OTLP_HEADERS", "headers", Form::Same),
    ("EXPORTER_OTLP_COMPRESSION", "compression", Form::Word),
    ("EXPORTER_OTLP_TIMEOUT", "timeout", Form::Milliseconds),
    ("EXPORTER_OTLP_CERTIFICATE", "tls.ca_file", Form::Same),
    ("EXPORTER_OTLP_CLIENT_CERTIFICATE", "tls.cert_file", Form::Same),
    ("EXPORTER_OTLP_CLIENT_KEY", "tls.key_file", Form::Same),
    ("EXPORTER_OTLP_TRACES_ENDPOINT", "traces.endpoint", Form::Url),
    ("EXPORTER_OTLP_TRACES_PROTOCOL", "traces.protocol", Form::Word),
    ("EXPORTER_OTLP_TRACES_HEADERS", "traces.headers", Form::Same),
    ("EXPORTER_OTLP_METRICS_ENDPOINT", "metrics.endpoint", Form::Url),
    ("EXPORTER_OTLP_METRICS_ENDPOINT", "metrics.enabled", Form::Enables),
    ("EXPORTER_OTLP_METRICS_PROTOCOL", "metrics.protocol", Form::Word),
    ("EXPORTER_OTLP_METRICS_HEADERS", "metrics.headers", Form::Same),
    ("TRACES_EXPORTER", "traces.enabled", Form::Exporters),
    ("METRICS_EXPORTER", "metrics.enabled", Form::Exporters),
    ("BSP_SCHEDULE_DELAY", "traces.batch_delay", Form::Milliseconds),
    ("BSP_EXPORT_TIMEOUT", "retry_timeout", Form::Milliseconds),
    ("BSP_MAX_QUEUE_SIZE", "traces.queue_size", Form::Same),
    ("BSP_MAX_EXPORT_BATCH_SIZE", "traces.batch_size", Form::Same),
    ("METRIC_EXPORT_INTERVAL", "metrics.interval", Form::Milliseconds),
];

/// Applies the `OTEL_*` variables, and validates the result. `report` records the keys that other sources have set.
pub fn resolve(environment: &[(String, String)], options: &mut Options, report: &mut Report) {
    read_variables(environment, options, report);
    add_resource_attributes(environment, options);
    if let Err(error) = Plan::load(&options.telemetry) {
        if report.is_given("telemetry") {
            return report.problem_at_key(&error.key, error.text);
        }
        options.telemetry.enabled = false;
        options.warnings.push(format!(
            "the OTEL_* variables cannot be used, so nothing is exported: {error}"
        ));
    }
    add_warnings(environment, options, report);
}

/// Returns a variable's value. An empty one counts as unset.
fn value<'a>(environment: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let (_, value) = environment.iter().find(|(other, _)| other == name)?;
    Some(value.trim()).filter(|value| !value.is_empty())
}

/// Whether another configuration source has set `key`, or the setting for all signals that `key` would override.
fn is_taken(key: &str, report: &Report) -> bool {
    let is_given = |key: &str| report.is_given(&format!("telemetry.{key}"));
    match key.rsplit('.').next() {
        _ if is_given(key) => true,
        Some("headers") => is_given("headers") || is_given("headers_file"),
        Some(shared @ ("endpoint" | "protocol")) => is_given(shared),
        _ => false,
    }
}

fn read_variables(environment: &[(String, String)], options: &mut Options, report: &Report) {
    let is_insecure = value(environment, "OTEL_EXPORTER_OTLP_INSECURE")
        .is_some_and(|text| text.eq_ignore_ascii_case("true"));
    for (name, key, form) in VARIABLES {
        let name = format!("{VARIABLE_PREFIX}{name}");
        let Some(text) = value(environment, &name).filter(|_| !is_taken(key, report)) else {
            continue;
        };
        let lowercase = text.to_ascii_lowercase();
        let text = match form {
            Form::Url if !text.contains("://") => {
                format!("{}://{text}", if is_insecure { "http" } else { "https" })
            }
            Form::Same | Form::Url => text.to_owned(),
            Form::Word => lowercase,
            Form::Milliseconds => format!("{text}ms"),
            Form::Disables => (lowercase != "true").to_string(),
            Form::Enables => true.to_string(),
            Form::Exporters => lowercase.split(',').any(|name| name.trim() == "otlp").to_string(),
        };
        let mut problems = Report::default();
        let key = format!("telemetry.{key}");
        crate::set_key(
            &key,
            &text,
            Origin::Environment(name),
            &mut Variables::new(environment),
            options,
            &mut problems,
        );
        options.warnings.extend(
            problems
                .lines()
                .into_iter()
                .map(|line| format!("{line}; the variable is ignored")),
        );
    }
}

/// Prepends the attributes from `OTEL_RESOURCE_ATTRIBUTES` to the configured attributes, which therefore take precedence.
fn add_resource_attributes(environment: &[(String, String)], options: &mut Options) {
    let items = value(environment, RESOURCE_ATTRIBUTES)
        .unwrap_or_default()
        .split(',');
    let decode = |item: &str| {
        let (name, text) = item.split_once('=')?;
        let pair = format!(
            "{}={}",
            name.trim(),
            percent_decode_str(text.trim()).decode_utf8().ok()?
        );
        (ATTRIBUTE.accepts)(&pair).then_some(pair)
    };
    match items
        .filter(|item| !item.trim().is_empty())
        .map(decode)
        .collect::<Option<Vec<_>>>()
    {
        Some(pairs) => drop(options.telemetry.resource_attributes.splice(..0, pairs)),
        None => options.warnings.push(format!(
            "{RESOURCE_ATTRIBUTES} is not a list of NAME=VALUE; the variable is ignored"
        )),
    }
}

/// Warns of settings that have no effect.
fn add_warnings(environment: &[(String, String)], options: &mut Options, report: &Report) {
    let config = &options.telemetry;
    let endpoints = [Signal::Traces, Signal::Metrics].map(|signal| config.endpoint_of(signal));
    let mut warn = |is_due: bool, text: &str| options.warnings.extend(is_due.then(|| text.to_owned()));
    warn(
        config.metrics.endpoint.is_some()
            && !config.metrics.enabled
            && report.is_given("telemetry.metrics.endpoint")
            && !report.is_given("telemetry.metrics.enabled"),
        "telemetry.metrics.endpoint has no effect without telemetry.metrics.enabled",
    );
    if endpoints == [None, None] {
        return;
    }
    warn(
        config.tls != Default::default() && endpoints.iter().flatten().all(|url| url.starts_with("http://")),
        "telemetry.tls has no effect, because the endpoint starts with http://",
    );
    for subject in config.trace_settings.rules.iter().map(|rule| &rule.subject) {
        warn(
            subject.split('/').any(|level| matches!(level, "#" | "+")),
            &format!(
                "telemetry.traces.sample: {subject:?} looks like an MQTT filter, but a rule takes a subject such as \"sensors.>\""
            ),
        );
    }
    for (name, _) in environment {
        let own = name.strip_prefix(VARIABLE_PREFIX).unwrap_or_default();
        let matters = [
            "EXPORTER_OTLP_TRACES_",
            "EXPORTER_OTLP_METRICS_",
            "TRACES_SAMPLER",
        ]
        .iter()
        .any(|prefix| own.starts_with(prefix));
        warn(
            matters && VARIABLES.iter().all(|(known, ..)| *known != own),
            &format!("{name} is not supported and is ignored"),
        );
    }
}
