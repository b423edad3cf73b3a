"""The keys of routes with `auth.jwt.url`."""
