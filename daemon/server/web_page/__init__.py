"""Manages Fairway's web UI ("the web page"): its settings, and the process that serves it on each voter."""
