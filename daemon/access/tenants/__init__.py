"""Creates, isolates, changes and removes tenants. daemon/access/ enforces their limits."""
