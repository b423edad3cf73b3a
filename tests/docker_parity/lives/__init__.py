"""Plays the same life of an app on Docker Compose and on Fairway, and compares what its programs see."""
