# SPDX-License-Identifier: Apache-2.0
"""Collects spans with OpenTelemetry's own definitions of OTLP.

Owns      the collector. Its arguments are its address, a member that samples all calls, and one that samples none.
Holds     a caller's `traceparent` overrides the rate, and no span has a key or a value.
Never     starts a member.
"""

import json
import queue
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from support import PATIENCE_S, b64, send

TRACE, PARENT = "ab" * 16, "cd" * 8
puts: queue.Queue[tuple[dict[str, Any], Any]] = queue.Queue()


def attributes(of: Any) -> dict[str, Any]:
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in of.attributes}


class Collector:
    def Export(self, request: Any, _context: object) -> Any:
        for group in request.resource_spans:
            for span in group.scope_spans[0].spans:
                if span.name == "etcdserverpb.KV/Put":
                    puts.put((attributes(group.resource), span))
        return trace_service_pb2.ExportTraceServiceResponse()


def put(address: str, key: str, flags: str = "") -> None:
    headers = {"traceparent": f"00-{TRACE}-{PARENT}-{flags}"} if flags else {}
    send(address, "POST", "/v3/kv/put", json.dumps({"key": b64(key), "value": b64("secret")}), headers).read()


own, samples_all, samples_none = sys.argv[1:]
server = grpc.server(ThreadPoolExecutor(1))
trace_service_pb2_grpc.add_TraceServiceServicer_to_server(Collector(), server)
server.add_insecure_port(own)
server.start()

put(samples_all, "secret", flags="00")
put(samples_all, "secret")
resource, first = puts.get(timeout=PATIENCE_S)
assert resource == {"service.name": "etcd", "service.instance.id": "1000000"}, resource
assert (len(first.trace_id), len(first.span_id), first.parent_span_id) == (16, 8, b""), first
assert 0 < attributes(first)["cairn.stage.sync_seconds"] * 1e9 < first.end_time_unix_nano - first.start_time_unix_nano
assert first.kind == first.SPAN_KIND_SERVER and b"secret" not in first.SerializeToString()
print("ok rate")

put(samples_none, "secret")
put(samples_none, "", flags="01")
_, second = puts.get(timeout=PATIENCE_S)
assert (second.trace_id.hex(), second.parent_span_id.hex()) == (TRACE, PARENT), second
assert attributes(second)["rpc.grpc.status_code"] == 3
print("ok parent")
server.stop(None)
