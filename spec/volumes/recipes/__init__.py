"""Defines the dump and load scripts behind backup recipes such as `x-fairway: {backup: postgres}`.

The scripts run in `sh` with the tools and variables of the official images. A `load` restores a dump, and must accept
those that any earlier release of Fairway made. It runs against a server that has just initialised an empty volume and
is restarted afterwards. That server's accounts have the current passwords, which the load preserves. The output of a
`load` is shown to the operator.
"""
