# A title of two words would otherwise outrank the guide on its subject.
search: {boost: 0.5}
