"""Plans the nftables table: load balancing, isolation and policies."""
