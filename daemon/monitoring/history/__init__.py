"""What services, hosts, routes and volumes have used: kept on each host, and gathered when somebody asks."""
