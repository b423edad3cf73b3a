"""What is below the real `raft.member.Member` on a simulated host: its thread, connections and disk."""
