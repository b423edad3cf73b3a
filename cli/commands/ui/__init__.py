"""`fairway ui`: gives the gateway of web/ the connections and credentials of the command line."""
