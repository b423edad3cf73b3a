"""Implements the sockets and messages of rtnetlink."""
