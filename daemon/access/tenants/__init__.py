"""Creating, adopting, changing and removing tenants. daemon/access/ enforces what they are granted."""
