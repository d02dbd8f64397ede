"""An OTLP trace receiver that shares no code with the exporter. It requires TLS and an authorization header.

Usage: otlp_receiver.py DIR

Reads DIR/cert.pem and DIR/key.pem, and prints its gRPC and HTTP ports. Each request is appended to DIR/raw, and each
span to DIR/spans as a line: protocol, node, trace ID and name.
"""

import gzip
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as messages
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc as service

AUTHORIZATION = "Bearer s3cret"
DIR = Path(sys.argv[1])
LOCK = threading.Lock()


def store(protocol, request):
    with LOCK, open(DIR / "raw", "ab") as raw, open(DIR / "spans", "a") as spans:
        raw.write(request.SerializeToString())
        for batch in request.resource_spans:
            resource = {pair.key: pair.value.string_value for pair in batch.resource.attributes}
            for scope in batch.scope_spans:
                for span in scope.spans:
                    print(protocol, resource["service.instance.id"], span.trace_id.hex(), span.name, file=spans)


class Grpc(service.TraceServiceServicer):
    def Export(self, request, context):
        if dict(context.invocation_metadata()).get("authorization") != AUTHORIZATION:
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "wrong token")
        store("grpc", request)
        return messages.ExportTraceServiceResponse()


class Http(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.headers["content-encoding"] == "gzip":
            body = gzip.decompress(body)
        if self.headers["authorization"] != AUTHORIZATION:
            return self.send_error(401)
        if self.path != "/v1/traces" or self.headers["content-type"] != "application/x-protobuf":
            return self.send_error(404)
        store("http", messages.ExportTraceServiceRequest.FromString(body))
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


grpc_server = grpc.server(ThreadPoolExecutor(2))
service.add_TraceServiceServicer_to_server(Grpc(), grpc_server)
identity = ((DIR / "key.pem").read_bytes(), (DIR / "cert.pem").read_bytes())
grpc_port = grpc_server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([identity]))
grpc_server.start()

tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(DIR / "cert.pem", DIR / "key.pem")
http_server = ThreadingHTTPServer(("127.0.0.1", 0), Http)
http_server.socket = tls.wrap_socket(http_server.socket, server_side=True)
print(grpc_port, http_server.server_port, flush=True)
http_server.serve_forever()
