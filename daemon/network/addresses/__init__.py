"""The leader's part of the cluster's addresses: it has hooks assign floating addresses and keep DNS names."""
