"""Runs what keeps a cluster going: joining, key rotation, maintenance, upgrades, backups and chaos experiments."""
