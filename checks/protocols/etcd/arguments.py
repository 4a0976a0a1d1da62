"""Arguments that no client library sends: numbers that name nothing, negative limits, revisions and ids. Each request goes over gRPC and over the
JSON gateway. What it is answered is what a real etcd answers in the same run: `run.py` compares them, so nothing is expected here.
"""

import json
import subprocess
import urllib.parse

from checks.support.harness import b64
from checks.processes.limits import wire

TIMEOUT = 20

# The messages' fields: their numbers, and what is in them where that is a message.
MESSAGES = {
    "Range": {"key": 1, "range_end": 2, "limit": 3, "revision": 4, "sort_order": 5, "sort_target": 6, "keys_only": 8, "count_only": 9,
              "min_mod_revision": 10, "max_mod_revision": 11, "min_create_revision": 12, "max_create_revision": 13},
    "Put": {"key": 1, "value": 2, "lease": 3},
    "DeleteRange": {"key": 1, "range_end": 2},
    "Compare": {"result": 1, "target": 2, "key": 3, "version": 4, "value": 7},
    "Op": {"request_range": (1, "Range"), "request_put": (2, "Put"), "request_delete_range": (3, "DeleteRange")},
    "Txn": {"compare": (1, "Compare"), "success": (2, "Op"), "failure": (3, "Op")},
    "Compaction": {"revision": 1},
    "LeaseGrant": {"TTL": 1, "ID": 2},
    "Lease": {"ID": 1},
    "Alarm": {"action": 1, "memberID": 2, "alarm": 3},
    "Member": {"ID": 1},
}

# Path over HTTP, method over gRPC, message.
RANGE = ("kv/range", "KV/Range", "Range")
PUT = ("kv/put", "KV/Put", "Put")
TXN = ("kv/txn", "KV/Txn", "Txn")
COMPACT = ("kv/compaction", "KV/Compact", "Compaction")
GRANT = ("lease/grant", "Lease/LeaseGrant", "LeaseGrant")
REVOKE = ("lease/revoke", "Lease/LeaseRevoke", "Lease")
TIME_TO_LIVE = ("lease/timetolive", "Lease/LeaseTimeToLive", "Lease")
ALARM = ("maintenance/alarm", "Maintenance/Alarm", "Alarm")
REMOVE = ("cluster/member/remove", "Cluster/MemberRemove", "Member")

LOWEST = -(2**63)


def encode(kind, message):
    """A message as protobuf."""
    out = b""
    for name, value in message.items():
        field = MESSAGES[kind][name]
        number, inner = field if isinstance(field, tuple) else (field, None)
        for one in value if isinstance(value, list) else [value]:
            out += wire.field(number, encode(inner, one) if inner else one)
    return out


def without_header(message):
    """An answer as its fields without the first, which every answer begins with."""
    fields, at = [], 0

    def number():
        nonlocal at
        value, shift = 0, 0
        while True:
            byte = message[at]
            at += 1
            value |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return value

    while at < len(message):
        tag = number()
        if tag & 7 == 0:
            value = number()
        else:
            length = number()
            value = message[at : at + length].hex()
            at += length
        if tag >> 3 != 1:
            fields.append(f"{tag >> 3}={value}")
    return " ".join(fields)


def over_grpc(cluster, endpoint, method, message):
    body = b"\0" + len(message).to_bytes(4, "big") + message
    command = ["curl", "-s", "--http2-prior-knowledge", "-m", str(TIMEOUT), "--data-binary", "@-", "-D", "/dev/stderr"]
    command += ["-H", "content-type: application/grpc", "-H", "te: trailers", f"{endpoint}/etcdserverpb.{method}"]
    command += cluster.curl_options()
    run = subprocess.run(command, input=body, capture_output=True)
    lines = [line.split(": ", 1) for line in run.stderr.decode().splitlines() if ": " in line]
    headers = {name.lower(): value for name, value in lines}
    words = urllib.parse.unquote(headers.get("grpc-message", ""))
    return f"{headers.get('grpc-status')} {words} {without_header(run.stdout[5:])}".strip()


def as_json(message):
    """A message as the gateway takes it."""
    if isinstance(message, dict):
        return {name: as_json(value) for name, value in message.items()}
    if isinstance(message, list):
        return [as_json(one) for one in message]
    return b64(message) if isinstance(message, bytes) else message


def over_http(session, path, message):
    answer = session.run_http("POST", f"/v3/{path}", as_json(message))
    said = answer.get("json", answer.get("text"))
    if answer["status"] != 200:
        # Versions differ in the status that they make of a code, and in how often they say the message.
        return f"{said['code']} {said['message']}"
    return json.dumps(said, sort_keys=True)


def requests(reference):
    """The requests in their order: some change what later ones find. None ends a server of the reference's version."""
    there, missing = b"there", b"missing"
    yield PUT, {"key": there, "value": b"1"}
    yield PUT, {"key": there, "value": b"2"}
    for revision in (-1, -2, LOWEST):
        yield RANGE, {"key": there, "revision": revision, "count_only": True}
    every = {"key": there, "range_end": b"\0"}
    yield RANGE, {**every, "limit": -1, "count_only": True}
    for bound in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
        yield RANGE, {**every, bound: -1, "keys_only": True, "limit": -1}
    # An etcd before 3.6 sorts by what there is not, and ends.
    for key in (b"", there) if reference >= (3, 6) else (b"",):
        for name in ("sort_order", "sort_target"):
            for number in (-1, 9):
                yield RANGE, {"key": key, name: number}
                yield TXN, {"success": [{"request_range": {"key": key, name: number}}]}
    for result in (0, 1, 2, 3, 9, -1):
        for target in (0, 3, 9, -1):
            for key in (there, missing):
                compare = {"result": result, "target": target, "key": key}
                yield TXN, {"compare": [compare]}
                yield TXN, {"compare": [compare], "success": [{"request_delete_range": {"key": missing}}]}
    read = [{"request_range": {"key": missing, "revision": -1}}]
    lower = [{"request_range": {"key": missing, "revision": -2}}]
    write = [{"request_delete_range": {"key": missing}}]
    for revision in (0, -1, LOWEST):
        yield COMPACT, {"revision": revision}
    # The store was compacted by earlier checks.
    for ops in (read, lower, read + write, lower + write):
        yield TXN, {"success": ops}
        yield TXN, {"failure": ops, "success": write}
    for ttl in (0, -1, LOWEST, 9_000_000_001):
        yield GRANT, {"TTL": ttl, "ID": 77}
        yield REVOKE, {"ID": 77}
    yield GRANT, {"TTL": 100, "ID": -7}
    yield PUT, {"key": missing, "value": b"1", "lease": -7}
    yield REVOKE, {"ID": -7}
    for lease in (0, -1):
        yield REVOKE, {"ID": lease}
        yield TIME_TO_LIVE, {"ID": lease}
        yield PUT, {"key": there, "lease": lease}
    yield REMOVE, {"ID": 0}
    raised = {"memberID": 5, "alarm": 1}
    yield ALARM, {"action": 1, **raised}
    yield ALARM, {"action": 2, "memberID": 5, "alarm": 0}
    yield ALARM, {"action": 2, "memberID": 5, "alarm": 9}
    yield ALARM, {"action": 0, "alarm": 9}
    yield ALARM, {"action": 0}
    yield ALARM, {"action": 2, **raised}
    yield ALARM, {"action": 1, "memberID": 0, "alarm": 1}
    yield ALARM, {"action": 2, "memberID": 0, "alarm": 1}
    yield ALARM, {"action": 0}


def odd_arguments(session):
    # All at one endpoint: the two ways must find the same, one after the other.
    for (path, method, kind), message in requests(session.reference):
        for way in ("gRPC", "HTTP"):
            if way == "gRPC":
                answer = over_grpc(session.cluster, session.here, method, encode(kind, message))
            else:
                answer = over_http(session, path, message)
            session.step(f"{way} {method} {message}", answer, lambda _: True)
