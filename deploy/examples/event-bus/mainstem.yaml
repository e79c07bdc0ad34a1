# These settings take effect once OTEL_EXPORTER_OTLP_ENDPOINT names a collector.
telemetry:
  traces:
    # The page sends no trace context, so the broker starts the trace of each of its orders.
    sample:
      - { subject: "checkout.*", ratio: 1 }
    # The console links trace IDs to a local Jaeger.
    viewer_url: http://127.0.0.1:16686/trace/{trace_id}
