"""Generated requests, sent directly and through the proxy, and compared."""
