"""Takes stacks of real programs through their life on Docker Compose and on Fairway, and compares what clients see."""
