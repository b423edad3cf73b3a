"""Pulls the images that services wait for."""
