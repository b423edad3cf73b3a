# Search lists a guide before the reference on the same subject.
search: {boost: 4}
