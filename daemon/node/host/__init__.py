"""What one host knows of itself and of its cluster."""
