"""Defines the ports of the hosts' name servers."""

DNS_PORT = 53
# fairwayd serves DNS on this port, and the firewall redirects queries to it. Binding port 53 on any address would keep
# other programs from binding it on all addresses.
PORT_BEHIND_RULES = 7453
