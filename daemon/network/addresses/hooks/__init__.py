"""Programs that change DNS records and addresses at providers: how they are run, and those that ship with Fairway."""
