"""The keys below `auth` of a route."""

from __future__ import annotations

from spec.http.fields import HEADER, HEADERS, PATH, SECRET, SERVICE, Checked
from spec.kinds import Text, Texts
from spec.table import Field, Part

_JWT = Checked(
    Field("keys", "keys", SECRET, "Secret with a JSON Web Key Set"),
    Field("issuer", "issuer", Text(), "Required `iss`", needs_value=True),
    Field("audiences", "audiences", Texts(count_max=32), "Accepted `aud`", needs_value=True),
    Field("claims", "claims", HEADERS, "`HEADER: CLAIM` to pass to the service"),
    needs=("keys",),
)
_EXTERNAL = Checked(
    *SERVICE,
    Field("path", "path", PATH, "Path to ask; default: that of the request"),
    Field("headers", "headers", Texts(HEADER, count_max=64), "Headers of its answer to pass to the service"),
    needs=("service",),
)
AUTH = (
    Field("auth.basic", "basic_auth", SECRET, "Secret with lines of `USER:PASSWORD`, or from `htpasswd -s`"),
    Field("auth.jwt", "jwt_auth", Part(_JWT, short="keys"), "Require a bearer token"),
    Field("auth.external", "external_auth", Part(_EXTERNAL, short="service"), "Ask a service; 200 allows the request"),
)
