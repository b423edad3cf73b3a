"""Routes, certificates and the mesh on three hosts, with real clients and servers."""
