"""Has the logger for what a user should know while a call goes on, such as a context that was not renewed."""

import logging

logger = logging.getLogger("connection")
