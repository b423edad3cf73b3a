"""Plans what operators ask for: deploys, commands and images."""
