"""Lists the methods that the web UI's HTTP gateway serves, from the descriptor of the Control service. Pure."""

from __future__ import annotations

import json
from dataclasses import dataclass

from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import MethodDescriptor
from grpc import StatusCode

from proto import control_pb2
from proto.rules.callers import rule_of
from web.failure import Failure, invalid

PREFIX = "/fairway.v1."
REQUEST_BYTES_MAX = 16 << 20
PROBLEM_CHARACTERS_MAX = 1000


@dataclass(frozen=True)
class Method:
    path: str
    descriptor: MethodDescriptor

    @property
    def changes(self) -> bool:
        """Returns whether the method changes the cluster's state."""
        return rule_of(self.path).mutates

    def request_from_json(self, text: bytes) -> bytes:
        """Converts a JSON request to protobuf. Raises Failure.

        An unknown field is an error, because a misspelt filter or `dryRun` must not be ignored.
        """
        message = message_factory.GetMessageClass(self.descriptor.input_type)()
        try:
            fields = json.loads(text.strip() or b"{}")  # also detects a BOM and UTF-16
            if not isinstance(fields, dict):
                raise invalid("the request must be a JSON object")
            return json_format.ParseDict(fields, message).SerializeToString()
        except (ValueError, TypeError, RecursionError, json_format.ParseError) as error:
            problem = str(error)[:PROBLEM_CHARACTERS_MAX]
            raise invalid(f"the request is not a valid {self.descriptor.input_type.name}: {problem}") from None

    def reply_as_json(self, data: bytes) -> bytes:
        """Converts a protobuf reply to one line of JSON."""
        message = message_factory.GetMessageClass(self.descriptor.output_type).FromString(data)
        return json.dumps(json_format.MessageToDict(message, always_print_fields_with_no_presence=True)).encode()


_CONTROL = control_pb2.DESCRIPTOR.services_by_name["Control"]
METHODS = {
    path: Method(path, method) for method in _CONTROL.methods for path in [f"/{_CONTROL.full_name}/{method.name}"]
}


def method_at(path: str) -> Method:
    """Returns the method at a URL path. Raises Failure if there is none."""
    if path not in METHODS:
        problem = f"there is no such method; the API is at /{_CONTROL.full_name}/METHOD"
        raise Failure(StatusCode.UNIMPLEMENTED, problem, status=404)
    return METHODS[path]
