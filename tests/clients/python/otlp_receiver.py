"""An OTLP receiver of traces and metrics, over gRPC and HTTP, that prints what it gets as JSON lines.

The first line has the ports. A line on stdin sets the mode: accept, discard, stall, refuse, throttle,
reject or partial. It exits when stdin ends.
"""

import argparse
import gzip
import json
import os
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import grpc
from google.protobuf.json_format import MessageToDict
from google.rpc import error_details_pb2, status_pb2
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2 as metrics_service
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as trace_service
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status

# The HTTP and gRPC status of each mode. A client may retry after `refuse`, but not after `reject`.
STATUS = {
    "accept": (200, grpc.StatusCode.OK),
    "discard": (200, grpc.StatusCode.OK),
    "refuse": (503, grpc.StatusCode.UNAVAILABLE),
    "throttle": (503, grpc.StatusCode.UNAVAILABLE),
    "reject": (400, grpc.StatusCode.INVALID_ARGUMENT),
    "partial": (200, grpc.StatusCode.OK),
}
PARTIAL = trace_service.ExportTraceServiceResponse(
    partial_success={"rejected_spans": 1, "error_message": "one too many"}
).SerializeToString()
PAUSE_SECONDS = 3600
throttled = status_pb2.Status(code=14)
throttled.details.add().Pack(error_details_pb2.RetryInfo(retry_delay={"seconds": PAUSE_SECONDS}))
BODIES = {
    "partial": PARTIAL,
    "reject": status_pb2.Status(code=3, message="the tenant is missing").SerializeToString(),
    "throttle": throttled.SerializeToString(),
}
changed = threading.Condition()
mode = "accept"


def emit(kind, /, **fields):
    with changed:
        print(json.dumps({"is": kind, **fields}), flush=True)


def plain(value):
    kind = value.WhichOneof("value")
    if kind == "array_value":
        return [plain(item) for item in value.array_value.values]
    if kind == "kvlist_value":
        return table(value.kvlist_value.values)
    if kind == "bytes_value":
        return value.bytes_value.hex()
    return kind and getattr(value, kind)


def table(attributes):
    return {pair.key: plain(pair.value) for pair in attributes}


def emit_spans(request):
    for resource in request.resource_spans:
        for scope in resource.scope_spans:
            for span in scope.spans:
                emit(
                    "span",
                    trace_id=span.trace_id.hex(),
                    span_id=span.span_id.hex(),
                    parent_id=span.parent_span_id.hex(),
                    trace_state=span.trace_state,
                    flags=span.flags,
                    name=span.name,
                    kind=Span.SpanKind.Name(span.kind).removeprefix("SPAN_KIND_").lower(),
                    start=span.start_time_unix_nano,
                    end=span.end_time_unix_nano,
                    error=span.status.message if span.status.code == Status.STATUS_CODE_ERROR else None,
                    attributes=table(span.attributes),
                    links=[{"trace_id": link.trace_id.hex(), "span_id": link.span_id.hex()} for link in span.links],
                    events=[{"name": event.name, "attributes": table(event.attributes)} for event in span.events],
                    scope=scope.scope.name,
                    resource=table(resource.resource.attributes),
                )


def emit_metrics(request):
    for resource in request.resource_metrics:
        for metric in (metric for scope in resource.scope_metrics for metric in scope.metrics):
            kind = metric.WhichOneof("data")
            data = getattr(metric, kind)
            for point in data.data_points:
                is_number = kind in ("gauge", "sum")
                emit(
                    "metric",
                    name=metric.name,
                    unit=metric.unit,
                    description=metric.description,
                    type=kind,
                    monotonic=getattr(data, "is_monotonic", False),
                    temporality=getattr(data, "aggregation_temporality", 0),
                    value=getattr(point, point.WhichOneof("value")) if is_number else point.count,
                    attributes=table(point.attributes),
                    point=MessageToDict(point, preserving_proto_field_name=True),
                    resource=table(resource.resource.attributes),
                )


SIGNALS = {
    "traces": (trace_service.ExportTraceServiceRequest, emit_spans),
    "metrics": (metrics_service.ExportMetricsServiceRequest, emit_metrics),
}


def export(signal, body, **details):
    """Returns the HTTP status, the gRPC status and the body to respond with."""
    request, emit_items = SIGNALS[signal]
    with changed:
        emit("request", signal=signal, mode=mode, bytes=len(body), **details)
        changed.wait_for(lambda: mode != "stall")
        if mode == "accept":
            emit_items(request.FromString(body))
        return *STATUS[mode], BODIES.get(mode, b"")


class Http(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        headers = {name.lower(): value for name, value in self.headers.items()}
        signal = self.path.rpartition("/v1/")[2]
        response = b""
        if signal not in SIGNALS:
            status = 404
        elif headers.get("content-type") != "application/x-protobuf":
            status = 415
        else:
            body = gzip.decompress(body) if headers.get("content-encoding") == "gzip" else body
            status, _, response = export(signal, body, transport="http", path=self.path, headers=headers)
        self.send_response(status)
        self.send_header("content-type", "application/x-protobuf")
        self.send_header("content-length", str(len(response)))
        if response == BODIES["throttle"]:
            self.send_header("retry-after", str(PAUSE_SECONDS))
        self.end_headers()
        self.wfile.write(response)

    def log_message(self, *_):
        pass


def serve_http(certificate, key, client_ca):
    server = ThreadingHTTPServer(("127.0.0.1", 0), Http)
    server.handle_error = lambda *_: print("otlp_receiver:", repr(sys.exception()), file=sys.stderr)
    if certificate:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        if client_ca:
            context.load_verify_locations(client_ca)
            context.verify_mode = ssl.CERT_REQUIRED
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def export_grpc(signal, body, context):
    headers = {name: value for name, value in context.invocation_metadata() if isinstance(value, str)}
    _, code, response = export(signal, body, transport="grpc", headers=headers)
    context.set_code(code)
    if response and code != grpc.StatusCode.OK:
        context.set_details(status_pb2.Status.FromString(response).message)
        context.set_trailing_metadata([("grpc-status-details-bin", response)])
    return response


def serve_grpc(server, certificate, key, client_ca):
    for signal, name in [("traces", "trace.v1.TraceService"), ("metrics", "metrics.v1.MetricsService")]:
        methods = {"Export": grpc.unary_unary_rpc_method_handler(partial(export_grpc, signal))}
        handler = grpc.method_handlers_generic_handler(f"opentelemetry.proto.collector.{name}", methods)
        server.add_generic_rpc_handlers([handler])
    if certificate:
        pair = (key.read_bytes(), certificate.read_bytes())
        credentials = grpc.ssl_server_credentials([pair], client_ca and client_ca.read_bytes(), bool(client_ca))
        port = server.add_secure_port("127.0.0.1:0", credentials)
    else:
        port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    return port


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("certificate", "key", "client_ca"):
        parser.add_argument(name, nargs="?", type=Path)
    tls = vars(parser.parse_args())
    grpc_server = grpc.server(ThreadPoolExecutor(32))
    emit("ports", grpc=serve_grpc(grpc_server, **tls), http=serve_http(**tls))
    for line in sys.stdin:
        with changed:
            mode = line.strip()
            emit("mode", mode=mode)
            changed.notify_all()
    # A stalled request would keep its thread, and so the process, from ending.
    os._exit(0)
