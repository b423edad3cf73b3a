"""Refuses a list request whose result would be empty only because the caller may not see what it asks for. Pure."""

from __future__ import annotations

from typing import Any

from daemon.access.admission import Access
from proto.audit_pb2 import ListAuditRequest
from proto.control_pb2 import InspectRequest, ListEventsRequest, ListServicesRequest
from proto.rules.roles import Verb
from raft.schema import Owner, kind_of_table
from spec.app import app_name_problem
from spec.stored import STORED_BY_NAME


def check_filter(access: Access, request: Any) -> None:
    """Raises Refused if the request filters by something that the caller may not see, whether or not it exists."""
    rights = access.rights
    if isinstance(request, ListEventsRequest | ListAuditRequest | ListServicesRequest):
        check_app(access, request.app)
    elif isinstance(request, InspectRequest) and request.kind in STORED_BY_NAME:
        kind = kind_of_table(STORED_BY_NAME[request.kind].plural)
        if kind is not None and kind.owner is Owner.CLUSTER and not rights.has(Verb.VIEW):
            raise rights.refusal(Verb.VIEW)


def check_app(access: Access, app: str) -> None:
    """Raises Refused if the caller may not list the objects of this app."""
    if access.tenant_scoped and not app_name_problem(app) and not access.rights.has(access.verb, access.tenant, app):
        raise access.rights.refusal(access.verb, access.tenant, app)
