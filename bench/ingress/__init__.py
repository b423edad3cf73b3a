"""`./run bench ingress`: routes and the mesh under load, and how soon a change is in effect."""
