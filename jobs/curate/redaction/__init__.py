"""Redaction: e-mail addresses and phone numbers are replaced in the texts of curated documents."""
