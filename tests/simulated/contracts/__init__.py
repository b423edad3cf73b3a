"""The same tests for each fake of the simulation and for the real part."""
