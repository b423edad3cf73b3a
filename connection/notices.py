"""Defines the logger for messages to the user during a call, such as a warning that a certificate was not renewed."""

import logging

logger = logging.getLogger("connection")
