"""Implements `create`, `ls`, `inspect` and `rm` for simple kinds of objects, such as webhooks and issuers.

Each kind has a "form" (spec/forms.py), which declares its fields and how to parse and validate them. A `Sealed` field
is a secret, which the cluster stores encrypted. A kind's `word` is its name in the API.
"""

from __future__ import annotations

import argparse
import sys
from typing import Any

from google.protobuf.descriptor import FieldDescriptor

from cli.commands.inspect import fetch, print_objects
from cli.connection import connect
from cli.feature_level import require_level
from cli.printing import output
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2
from spec.forms import Sealed, form_of
from spec.kinds import Amount, Choice
from spec.problems import Diagnostics, KeyPath
from spec.stored import STORED_BY_NAME
from spec.table import Field

STDIN_BYTES_MAX = 64 << 10
_ONLY_IN_JSON = ("confined", "audit_revision", "user", "recipients", "sender", "interval_ms")


def create(options: argparse.Namespace) -> int:
    object_kind = STORED_BY_NAME[options.command_words[-2]]
    operation = f"create {object_kind.word} {options.name}"
    form = form_of(object_kind.form)
    values = {field.key: getattr(options, field.key.replace("-", "_")) for field in form.fields}
    stdin_keys = [
        field.key for field in form.fields if isinstance(field.kind, Sealed) and values[field.key] in ("-", ["-"])
    ]
    if len(stdin_keys) > 1:
        raise CommandFailed(
            operation, f"only one of --{' and --'.join(stdin_keys)} can be read from standard input", EXIT_USAGE
        )
    for key in stdin_keys:
        values[key] = sys.stdin.read(STDIN_BYTES_MAX)
    request = control_pb2.CreateObjectRequest()
    findings = Diagnostics()
    new_object = getattr(request.object, object_kind.plural).add()
    form.read({key: value for key, value in values.items() if value}, new_object, KeyPath(findings))
    if problems := findings.problems or form.problems(new_object):
        raise CommandFailed(operation, "; ".join(map(str, problems)), EXIT_USAGE)
    cluster = connect(options)
    if level := form.level(new_object):
        require_level(cluster, operation, level, "these options")
    reply = cluster.ask(operation).CreateObject(request)
    if warning := form.warning(new_object):
        output.warn(warning)
    return output.print_result(options, getattr(reply.object, object_kind.plural)[0], options.name)


def ls(options: argparse.Namespace) -> int:
    object_kind = STORED_BY_NAME[options.command_words[-2]]
    items = sorted(
        getattr(fetch(connect(options), object_kind.word, ""), object_kind.plural), key=lambda item: str(item.meta.name)
    )
    descriptor: Any = control_pb2.InspectReply.DESCRIPTOR.fields_by_name[object_kind.plural].message_type
    columns = [
        field.name for field in descriptor.fields if field.name != "meta" and field.type != FieldDescriptor.TYPE_BYTES
    ]
    columns = [name for name in columns if not name.endswith(("_pem", "_id")) and name not in _ONLY_IN_JSON]
    formatted_fields = {
        field.target: field for field in form_of(object_kind.form).fields if isinstance(field.kind, Amount | Choice)
    }
    return output.print_list(
        options,
        items,
        lambda item: str(item.meta.name),
        [
            object_kind.word.upper(),
            *(
                (formatted_fields[name].key if name in formatted_fields else name.replace("_", " ")).upper()
                for name in columns
            ),
        ],
        lambda item: [item.meta.name, *(_cell(item, name, formatted_fields.get(name)) for name in columns)],
        output.tenant_of,
    )


def _cell(item: Any, name: str, field: Field | None) -> str:
    value = getattr(item, name)
    if field is not None:
        return field.kind.format_value(value) if value or isinstance(field.kind, Choice) else "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    return (str(value) if isinstance(value, str | int) else ", ".join(map(str, value))) or "-"


def inspect(options: argparse.Namespace) -> int:
    cluster = connect(options)
    object_kind = STORED_BY_NAME[options.command_words[-2]]
    return print_objects([fetch(cluster, object_kind.word, name) for name in options.names], options.output)


def remove(options: argparse.Namespace) -> int:
    cluster = connect(options)
    object_kind = STORED_BY_NAME[options.command_words[-2]]
    for name in options.names:
        request = control_pb2.RemoveObjectRequest(kind=object_kind.word, name=name)
        cluster.ask(f"remove {object_kind.word} {name}").RemoveObject(request)
        print(name)
    return EXIT_OK
