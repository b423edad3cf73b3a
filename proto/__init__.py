"""Defines the objects and services, with their generated stubs. It imports no other package of Fairway."""
