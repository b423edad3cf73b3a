"""Random changes beside random faults on a simulated cluster: `./run disorder --simulated`."""
