# Most readers search for something else.
search: {boost: 0.2}
