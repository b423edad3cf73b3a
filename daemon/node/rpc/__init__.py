"""Implements gRPC between hosts and for operators: servers, callers, permissions, channels and errors."""
