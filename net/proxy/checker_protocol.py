"""Defines the constants that Envoy, the password checker and the daemon share.

The checker is a process that verifies basic authentication for Envoy, against a "users file" of password hashes.
"""

# Headers of Envoy's auth request, in addition to Authorization.
TENANT = "x-tenant"  # the tenant of the route
FILE = "x-file"  # the name of the users file
CLIENT = "x-client"  # the client's address
USER = "x-forwarded-user"  # the response header with the user's name
REALM = "Login"
SOCKET = "passwords"  # the checker's Unix socket in the proxy's folder
FILE_PREFIX = "users-"  # the name prefix of the users files in the proxy's folder
WAIT_S_MAX = 10  # the longest wait in the queue
CHECK_S_MAX = 20  # the longest time for hashing
