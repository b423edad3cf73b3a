"""Simulates whole clusters in one process, under faults chosen by a seed: `./run sim --seeds A..B`.

The message filter (raft/guard.py), PySyncObj, the Raft loop (raft/driver.py), the log and the store are the real ones.
The network, disks, clocks and clients are simulated (network.py, disk.py, clock.py, clients.py, chains.py). plan.py
turns a seed into a schedule of faults, and cluster.py runs it. checks.py and linearizable.py check the results, and
shrink.py finds the few faults that cause a failure.
"""
