"""Defines the ports of the hosts' name servers."""

DNS_PORT = 53
# fairwayd serves DNS on this port, and the firewall redirects queries to it. Binding port 53 on even one address would
# prevent other programs from binding it on the wildcard address.
PORT_BEHIND_RULES = 7453
