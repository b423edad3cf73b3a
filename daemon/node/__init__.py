"""Provides what every part of the daemon needs: settings, identity, connections and facts about the host."""
