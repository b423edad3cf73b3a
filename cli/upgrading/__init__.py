"""Brings the hosts of a cluster to one build of Fairway, for `upgrade` and `maintenance run --upgrade-fairway`."""
