"""Routes and the mesh on one real Envoy, without a lab."""
