"""Routes from the labels of other proxies and from Gateway API files: `importing.with_routes` is the way in."""
