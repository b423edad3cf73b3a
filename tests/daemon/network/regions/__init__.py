"""Tests of daemon/network/regions/."""
