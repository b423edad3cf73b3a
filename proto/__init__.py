"""Defines Fairway's protobuf messages and gRPC services. It imports no other package of Fairway."""
