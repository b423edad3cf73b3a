"""Names in gRPC's metadata that daemons and clients agree on."""

from __future__ import annotations

REFUSAL_CODE = "fairway-code"  # trailing, with every refusal by a daemon: what is refused, for programs
REFUSED_KEY = "fairway-refused-key"  # trailing, where a refusal is about one key of a Compose file: its path, in JSON
TENANT = "fairway-tenant"  # of a call: the tenant that it is about; absent: the caller's only one, or "default"
ALL_TENANTS = "*"  # as its value, for calls that change nothing: all that the caller may see
MISSING_RIGHT = "missing right"  # as REFUSAL_CODE: the caller needs another grant
TOO_FAST = "too fast"  # as REFUSAL_CODE: the call did not begin, and may be sent again
CA_REPLACED = "ca-replaced"  # as REFUSAL_CODE: the caller needs a certificate from the cluster's new CA
REVOKED, EXPIRED = "revoked", "expired"  # as values of REFUSAL_CODE: the account or the certificate
REGION = "fairway-region"  # of a call: the region that it is passed on to; absent: this one
REGION_SILENT = "region silent"  # as REFUSAL_CODE: that region gave no answer
COPY_OF_HOST = "copy of a host"  # as REFUSAL_CODE, to a machine that has the key of another
NOT_PAIRED = "not paired"  # as REFUSAL_CODE, to the leader of another region
