"""Who may do what: accounts and their rights, and the one place where every call of the control API is decided."""
