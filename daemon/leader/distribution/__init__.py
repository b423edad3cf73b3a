"""How the leader gets to each host what it has to know: docs/development/distribution.md."""
