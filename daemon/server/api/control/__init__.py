"""The methods of the control API, which operators call."""
