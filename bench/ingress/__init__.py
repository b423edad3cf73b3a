"""Measures routes and the mesh under load, and how soon a change takes effect: `./run bench ingress`."""
