//! Tests of the `telemetry` section and OpenTelemetry's environment variables.

use std::time::Duration;

use mainstem_core::telemetry::Ratio;
use mainstem_otlp::config::{Protocol, Signal};

use super::{load, load_with};
use crate::options::Options;
use crate::{Sources, effective_yaml};

const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://localhost:1");

fn with_variables(yaml: &str, variables: &[(&str, &str)]) -> Options {
    let sources = Sources {
        environment: variables
            .iter()
            .map(|(name, value)| ((*name).into(), (*value).into()))
            .collect(),
        ..Sources::default()
    };
    load_with(yaml, sources).unwrap()
}

fn exported(variables: &[(&str, &str)]) -> [bool; 2] {
    let config = with_variables("", variables).telemetry;
    [Signal::Traces, Signal::Metrics].map(|signal| config.endpoint_of(signal).is_some())
}

#[test]
fn variables_select_the_signals() {
    assert_eq!(exported(&[("OTEL_TRACES_EXPORTER", "otlp")]), [false, false]);
    assert_eq!(exported(&[(ENDPOINT.0, " ")]), [false, false]);
    assert_eq!(exported(&[ENDPOINT]), [true, false]);
    assert_eq!(
        exported(&[ENDPOINT, ("OTEL_METRICS_EXPORTER", "console, otlp")]),
        [true, true]
    );
    assert_eq!(
        exported(&[ENDPOINT, ("OTEL_TRACES_EXPORTER", "none")]),
        [false, false]
    );
    assert_eq!(
        exported(&[ENDPOINT, ("OTEL_SDK_DISABLED", "TRUE")]),
        [false, false]
    );
    let metrics = ("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", "http://localhost:2/m");
    assert_eq!(exported(&[metrics]), [false, true]);
    assert_eq!(
        exported(&[metrics, ("OTEL_METRICS_EXPORTER", "none")]),
        [false, false]
    );
}

#[test]
fn always_off_stops_only_spans() {
    let variables = [
        ENDPOINT,
        ("OTEL_TRACES_SAMPLER", "ALWAYS_OFF"),
        ("OTEL_TRACES_EXPORTER", "otlp"),
        ("OTEL_METRICS_EXPORTER", "otlp"),
    ];
    assert_eq!(exported(&variables), [false, true]);
    assert_eq!(with_variables("", &variables).warnings, [""; 0]);
}

#[test]
fn a_signals_variable_overrides_the_shared_variable_but_not_the_shared_key() {
    let variables = [
        (ENDPOINT.0, "localhost:1"),
        ("OTEL_EXPORTER_OTLP_TRACES_INSECURE", "true"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "250"),
        ("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "5"),
    ];
    let options = with_variables("", &variables);
    assert_eq!(options.warnings, [""; 0]);
    assert_eq!(
        load(&effective_yaml(&options)).unwrap().telemetry,
        options.telemetry
    );
    let config = options.telemetry;
    assert_eq!(config.endpoint.unwrap(), "https://localhost:1");
    assert_eq!(config.traces.endpoint.unwrap(), "http://localhost:1/v1/traces");
    assert_eq!(config.traces.timeout, Some(Duration::from_millis(5)));
    assert_eq!((config.metrics.endpoint, config.metrics.timeout), (None, None));

    let config = with_variables(
        "telemetry: {endpoint: 'http://localhost:2', timeout: 1s}",
        &variables,
    )
    .telemetry;
    assert_eq!((config.traces.endpoint, config.traces.timeout), (None, None));
}

#[test]
fn keys_win_over_standard_variables() {
    let options = with_variables(
        "telemetry: {endpoint: 'http://localhost:3', resource_attributes: [a=key]}",
        &[
            ENDPOINT,
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://localhost:2"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "GRPC"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "250"),
            ("OTEL_SERVICE_NAME", "standard"),
            ("MAINSTEM_TELEMETRY_SERVICE_NAME", "ours"),
            ("OTEL_RESOURCE_ATTRIBUTES", "a=variable, b = x%2Cy,"),
        ],
    );
    assert_eq!(options.warnings, [""; 0]);
    let config = options.telemetry;
    assert_eq!(config.endpoint_of(Signal::Traces), Some("http://localhost:3"));
    assert_eq!(
        (config.protocol, config.timeout),
        (Protocol::Grpc, Duration::from_millis(250))
    );
    assert_eq!(config.service_name.unwrap(), "ours");
    assert_eq!(config.resource_attributes, ["a=variable", "b=x,y", "a=key"]);
}

#[test]
fn a_bad_standard_variable_is_a_warning_without_secrets() {
    for (variable, is_exported) in [
        (("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"), true),
        (("OTEL_BSP_MAX_QUEUE_SIZE", "-1"), true),
        (("OTEL_RESOURCE_ATTRIBUTES", "a"), true),
        (("OTEL_SERVICE_NAME", "${NOT_SET}"), true),
        (("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "soon"), true),
        (("OTEL_EXPORTER_OTLP_TRACES_INSECURE", "yes"), true),
        (
            ("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", "delta"),
            true,
        ),
        (("OTEL_TRACES_SAMPLER", "traceidratio"), true),
        (
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://u:s3cret@localhost"),
            true,
        ),
        (
            (
                "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
                "http://localhost/?key=s3cret",
            ),
            true,
        ),
        (("OTEL_EXPORTER_OTLP_HEADERS", "s3cret"), false),
    ] {
        let warnings = with_variables("", &[ENDPOINT, variable]).warnings;
        assert!(
            warnings.len() == 1 && warnings[0].contains("OTEL_") && !warnings[0].contains("s3cret"),
            "{warnings:?}"
        );
        assert_eq!(exported(&[ENDPOINT, variable])[0], is_exported, "{variable:?}");
    }
    let missing_ca = ("OTEL_EXPORTER_OTLP_CERTIFICATE", "/missing.pem");
    assert_eq!(
        exported(&[(ENDPOINT.0, "localhost:1"), missing_ca]),
        [false, false]
    );
}

#[test]
fn a_bad_key_is_an_error() {
    for (section, key) in [
        ("endpoint: 'localhost:4317'", "telemetry.endpoint"),
        (
            "endpoint: 'http://localhost', headers: s3cret",
            "telemetry.headers",
        ),
        (
            "endpoint: 'https://localhost', tls: {cert_file: $DIR/cert.pem}",
            "telemetry.tls.cert_file",
        ),
        (
            "endpoint: 'https://localhost', tls: {ca_file: $DIR/missing.pem}",
            "telemetry.tls.ca_file",
        ),
        (
            "endpoint: 'https://localhost', traces: {tls: {ca_file: $DIR/missing.pem}}",
            "telemetry.traces.tls.ca_file",
        ),
        (
            "traces: {viewer_url: 'javascript:alert({trace_id})'}",
            "telemetry.traces.viewer_url",
        ),
        (
            "traces: {sample: [{ratio: 1}]}",
            "telemetry.traces.sample[0].subject",
        ),
        (
            "traces: {sample: [{subject: a, ratio: 1.5}]}",
            "telemetry.traces.sample[0].ratio",
        ),
        (
            "traces: {sample: [{subject: a, ratio: NaN}]}",
            "telemetry.traces.sample[0].ratio",
        ),
    ] {
        let lines = load(&format!("telemetry: {{{section}}}")).unwrap_err();
        assert!(
            lines.len() == 1 && lines[0].contains(key) && !lines[0].contains("s3cret"),
            "{lines:?}"
        );
    }
}

#[test]
fn rules_survive_printing() {
    let options =
        load("telemetry: {traces: {sample: [{account: A, subject: 'a.>', ratio: 1e-05}, {subject: b}]}}")
            .unwrap();
    let rules = &options.telemetry.trace_settings.rules;
    assert_eq!(
        [rules[0].ratio, rules[1].ratio],
        [Ratio::new(0.00001).unwrap(), Ratio::ALWAYS]
    );
    assert_eq!(
        load(&effective_yaml(&options)).unwrap().telemetry,
        options.telemetry
    );
}

#[test]
fn a_rule_in_mqtt_syntax_is_a_warning() {
    for (subject, count) in [("sensors/#", 1), ("a/+/b", 1), ("sensors.>", 0)] {
        let yaml = format!("telemetry: {{traces: {{sample: [{{subject: '{subject}', ratio: 1}}]}}}}");
        assert_eq!(
            with_variables(&yaml, &[ENDPOINT]).warnings.len(),
            count,
            "{subject}"
        );
    }
}
