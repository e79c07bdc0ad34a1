//! Reads OpenTelemetry's standard environment variables, and validates the `telemetry` section.
//!
//! Platforms set these variables for every process, whether or not it is meant to use them. So they only fill in keys that no other
//! source has set, and a bad one is a warning.

use mainstem_otlp::Plan;
use mainstem_otlp::config::{Protocol, Signal, TelemetryConfig, TlsFiles};
use percent_encoding::percent_decode_str;

use crate::key_table::telemetry::ATTRIBUTE;
use crate::options::Options;
use crate::report::{Origin, Report};
use crate::variables::Variables;

pub const VARIABLE_PREFIX: &str = "OTEL_";
const RESOURCE_ATTRIBUTES: &str = "OTEL_RESOURCE_ATTRIBUTES";
const ALWAYS_OFF: &str = "always_off";
const SIGNALS: [Signal; 2] = [Signal::Traces, Signal::Metrics];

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
    /// The variable names a sampler. `always_off` turns the configuration key off, and no other is supported.
    Sampler,
}

/// Maps each environment variable, without `OTEL_`, to its key in `telemetry`. A later row overrides an earlier one.
const VARIABLES: &[(&str, &str, Form)] = &[
    ("SDK_DISABLED", "enabled", Form::Disables),
    ("SERVICE_NAME", "service_name", Form::Same),
    ("EXPORTER_OTLP_METRICS_ENDPOINT", "metrics.enabled", Form::Enables),
    ("TRACES_EXPORTER", "traces.enabled", Form::Exporters),
    ("TRACES_SAMPLER", "traces.enabled", Form::Sampler),
    ("METRICS_EXPORTER", "metrics.enabled", Form::Exporters),
    ("BSP_SCHEDULE_DELAY", "traces.batch_delay", Form::Milliseconds),
    ("BSP_EXPORT_TIMEOUT", "retry_timeout", Form::Milliseconds),
    ("BSP_MAX_QUEUE_SIZE", "traces.queue_size", Form::Same),
    ("BSP_MAX_EXPORT_BATCH_SIZE", "traces.batch_size", Form::Same),
    ("METRIC_EXPORT_INTERVAL", "metrics.interval", Form::Milliseconds),
];

/// Maps each exporter option to its key. An option has a variable and a key for all signals, and another pair for each signal.
const EXPORTER_OPTIONS: &[(&str, &str, Form)] = &[
    ("ENDPOINT", "endpoint", Form::Url),
    ("PROTOCOL", "protocol", Form::Word),
    ("HEADERS", "headers", Form::Same),
    ("COMPRESSION", "compression", Form::Word),
    ("TIMEOUT", "timeout", Form::Milliseconds),
    ("CERTIFICATE", "tls.ca_file", Form::Same),
    ("CLIENT_CERTIFICATE", "tls.cert_file", Form::Same),
    ("CLIENT_KEY", "tls.key_file", Form::Same),
];
/// The exporter option that has no key: it chooses the scheme of an endpoint that lacks one.
const INSECURE: &str = "INSECURE";

/// An environment variable that stands for a key.
struct Variable {
    name: String,
    /// The key in `telemetry`, or in the section of `signal`.
    setting: &'static str,
    signal: Option<Signal>,
    form: Form,
}

impl Variable {
    fn all() -> Vec<Self> {
        let mut all = Vec::new();
        all.extend(VARIABLES.iter().map(|&(name, setting, form)| Self {
            name: format!("{VARIABLE_PREFIX}{name}"),
            setting,
            signal: None,
            form,
        }));
        for signal in [None, Some(Signal::Traces), Some(Signal::Metrics)] {
            all.extend(EXPORTER_OPTIONS.iter().map(|&(option, setting, form)| Self {
                name: exporter_variable(signal, option),
                setting,
                signal,
                form,
            }));
        }
        all
    }

    fn key(&self) -> String {
        match self.signal {
            Some(signal) => format!("telemetry.{}.{}", signal.name(), self.setting),
            None => format!("telemetry.{}", self.setting),
        }
    }

    /// Whether another configuration source has set the variable's key, or the setting for all signals that it would override.
    fn is_taken(&self, report: &Report) -> bool {
        report.is_given(&self.key())
            || report.is_given(&format!("telemetry.{}", self.setting))
            || (self.setting == "headers" && report.is_given("telemetry.headers_file"))
    }
}

/// The name of an exporter option's variable, for one signal or for all.
fn exporter_variable(signal: Option<Signal>, option: &str) -> String {
    match signal {
        Some(signal) => format!(
            "OTEL_EXPORTER_OTLP_{}_{option}",
            signal.name().to_ascii_uppercase()
        ),
        None => format!("OTEL_EXPORTER_OTLP_{option}"),
    }
}

/// Applies the `OTEL_*` variables, and validates the result. `report` records the keys that other sources have set.
pub fn resolve(environment: &[(String, String)], options: &mut Options, report: &mut Report) {
    read_variables(environment, options, report);
    if !report.is_given("telemetry.endpoint") {
        apply_signal_schemes(environment, &mut options.telemetry);
    }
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

/// Adds to an endpoint without a scheme the one that the `INSECURE` variables choose.
fn with_scheme(environment: &[(String, String)], signal: Option<Signal>, endpoint: &str) -> String {
    if endpoint.contains("://") {
        return endpoint.to_owned();
    }
    let is_insecure = [signal, None]
        .into_iter()
        .find_map(|signal| value(environment, &exporter_variable(signal, INSECURE)))
        .is_some_and(|text| text.eq_ignore_ascii_case("true"));
    format!("{}://{endpoint}", if is_insecure { "http" } else { "https" })
}

/// Gives a signal its own endpoint if its `INSECURE` variable chooses another scheme for the shared endpoint.
fn apply_signal_schemes(environment: &[(String, String)], config: &mut TelemetryConfig) {
    let (Some(text), Some(shared)) = (
        value(environment, &exporter_variable(None, "ENDPOINT")),
        &config.endpoint,
    ) else {
        return;
    };
    for (signal, own) in SIGNALS.into_iter().zip([&mut config.traces, &mut config.metrics]) {
        let endpoint = with_scheme(environment, Some(signal), text);
        if own.endpoint.is_none() && !text.contains("://") && endpoint != *shared {
            own.endpoint = Some(match own.protocol.unwrap_or(config.protocol) {
                Protocol::Grpc => endpoint,
                Protocol::Http => signal.http_url(&endpoint),
            });
        }
    }
}

fn read_variables(environment: &[(String, String)], options: &mut Options, report: &Report) {
    for variable in Variable::all() {
        let Some(text) = value(environment, &variable.name) else {
            continue;
        };
        if variable.is_taken(report) {
            continue;
        }
        let lowercase = text.to_ascii_lowercase();
        let text = match variable.form {
            Form::Url => with_scheme(environment, variable.signal, text),
            Form::Same => text.to_owned(),
            Form::Word => lowercase,
            Form::Milliseconds => format!("{text}ms"),
            Form::Disables => (lowercase != "true").to_string(),
            Form::Enables => true.to_string(),
            Form::Exporters => lowercase.split(',').any(|name| name.trim() == "otlp").to_string(),
            Form::Sampler if lowercase == ALWAYS_OFF => false.to_string(),
            Form::Sampler => continue,
        };
        let mut problems = Report::default();
        crate::set_key(
            &variable.key(),
            &text,
            Origin::Environment(variable.name),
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
    let endpoints = SIGNALS.map(|signal| config.endpoint_of(signal));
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
    for signal in SIGNALS {
        warn(
            config.signal(signal).tls != TlsFiles::default()
                && config
                    .endpoint_of(signal)
                    .is_some_and(|url| url.starts_with("http://")),
            &format!(
                "telemetry.{}.tls has no effect, because the endpoint starts with http://",
                signal.name()
            ),
        );
    }
    for subject in config.trace_settings.rules.iter().map(|rule| &rule.subject) {
        warn(
            subject.split('/').any(|level| matches!(level, "#" | "+")),
            &format!(
                "telemetry.traces.sample: {subject:?} looks like an MQTT filter, but a rule takes a subject such as \"sensors.>\""
            ),
        );
    }
    warn(
        value(environment, "OTEL_TRACES_SAMPLER").is_some_and(|name| !name.eq_ignore_ascii_case(ALWAYS_OFF)),
        "OTEL_TRACES_SAMPLER is ignored unless it is always_off; use telemetry.traces.sample",
    );
    let mut known: Vec<_> = Variable::all()
        .into_iter()
        .map(|variable| variable.name)
        .collect();
    for signal in [None, Some(Signal::Traces), Some(Signal::Metrics)] {
        let name = exporter_variable(signal, INSECURE);
        warn(
            value(environment, &name).is_some_and(|text| text.to_ascii_lowercase().parse::<bool>().is_err()),
            &format!("{name} is neither true nor false, and counts as false"),
        );
        known.push(name);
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
            matters && !known.contains(name),
            &format!("{name} is not supported and is ignored"),
        );
    }
}
