"""Fixtures for the tests of the trash."""

from tests.simulated.data_backups.conftest import _cheap, one

__all__ = ["_cheap", "one"]
