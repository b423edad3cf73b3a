"""Commands about tenants and their quotas."""
