"""Diagnoses the cluster through probes, host conditions, metrics, `fairway doctor` and path traces."""
