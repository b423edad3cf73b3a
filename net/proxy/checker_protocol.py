"""Defines the constants that Envoy, the password checker and the daemon share."""

# Headers of Envoy's auth request, in addition to Authorization.
TENANT, FILE, CLIENT = "x-tenant", "x-file", "x-client"
USER = "x-forwarded-user"  # of the answer
REALM = "Login"
SOCKET, FILE_PREFIX = "passwords", "users-"  # in the proxy's folder
WAIT_S_MAX, CHECK_S_MAX = 10, 20  # in the queue, and for hashing
