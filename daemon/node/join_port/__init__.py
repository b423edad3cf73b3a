"""Implements the wire protocol of the join port, which joining hosts and paired regions use."""
