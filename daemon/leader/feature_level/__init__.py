"""Raises the cluster's feature level when all hosts support a higher one.

The feature level is a number that says which features all Fairway builds in the cluster must support.
"""
