"""Runs the programs that change DNS records and addresses at providers, and contains the built-in ones."""
