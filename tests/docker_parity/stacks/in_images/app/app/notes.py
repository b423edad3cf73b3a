"""A site that stores records in MongoDB."""

from pymongo import MongoClient

NOTES = MongoClient("mongodb://mongo/?journal=true&serverSelectionTimeoutMS=500").site.notes


def application(request, respond):
    if record := request["wsgi.input"].read():
        NOTES.insert_one({"record": record})
    respond("200 OK", [])
    return [b" ".join(each["record"] for each in NOTES.find())]
