"""Imports routes from other proxies' labels and Gateway API files. The entry point is `importing.with_routes`."""
