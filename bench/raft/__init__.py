"""Compares Fairway's Raft store with etcd: latency, throughput, failover, memory and startup of three local members."""
