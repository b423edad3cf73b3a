"""The settings in fairwayd.toml: their keys, checks and reader, and what they mean for the parts."""
