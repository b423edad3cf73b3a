"""Serves the web page: a gateway to the control API, sign-in, and the front end."""
