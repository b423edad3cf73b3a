"""The password checker: a process beside Envoy for the hashes that Envoy's own filter does not know."""
