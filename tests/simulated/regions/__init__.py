"""Several clusters, paired as regions."""
