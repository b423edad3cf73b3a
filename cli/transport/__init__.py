"""How the command line finds and reaches a daemon; cli/connection.py makes the calls."""
