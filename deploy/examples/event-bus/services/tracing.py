"""Makes a service's work part of each order's trace, if OTEL_EXPORTER_OTLP_ENDPOINT names a collector."""

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

SERVICE = Path(sys.argv[0]).stem
IS_ENABLED = bool(os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT"))

# Without a collector, the OpenTelemetry packages need not be installed.
if IS_ENABLED:
    from opentelemetry import propagate, trace
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    provider = TracerProvider(resource=Resource.create({"service.name": SERVICE}))
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(), schedule_delay_millis=500))
    tracer = provider.get_tracer("event-bus")


@contextmanager
def process(destination: str, headers: Iterable[tuple[str, object]]) -> Iterator[dict[str, str]]:
    """Continues the trace in a message's `headers` with a span. Yields the headers for the messages sent meanwhile."""
    outgoing: dict[str, str] = {}
    if not IS_ENABLED:
        yield outgoing
        return
    carrier = {
        name: value.decode(errors="replace") if isinstance(value, bytes) else str(value) for name, value in headers
    }
    attributes = {
        "messaging.system": "mainstem",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.template": destination,
    }
    parent = propagate.extract(carrier)
    with tracer.start_as_current_span(f"process {destination}", parent, trace.SpanKind.CONSUMER, attributes):
        propagate.inject(outgoing)
        yield outgoing
