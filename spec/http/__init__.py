"""What users write for ingress and mesh: routes, issuers of certificates, faults."""
