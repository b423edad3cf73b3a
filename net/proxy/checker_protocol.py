"""What Envoy, the password checker and the daemon agree on."""

# Headers of Envoy's question, beside Authorization.
TENANT, FILE, CLIENT = "x-tenant", "x-file", "x-client"
USER = "x-forwarded-user"  # of the answer
REALM = "Login"
SOCKET, FILE_PREFIX = "passwords", "users-"  # in the proxy's folder
WAIT_S_MAX, CHECK_S_MAX = 10, 20  # for a turn, and then for the hash
