"""The simulated cluster: time, processes, hosts, and fakes of what is below a daemon."""
