"""Creates, adopts, changes and removes tenants. daemon/access/ enforces what they are granted."""
