"""Benchmarks Fairway against comparable systems, and prints the ratios.

A "peer" is a system that Fairway is compared with, such as Docker Swarm or etcd. A "side" is any system under test,
Fairway included. A "bar" is the target that a result must meet.
"""
