"""Manages accounts and their rights, and authorises every call of the control API."""
