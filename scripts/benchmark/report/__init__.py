"""Turns saved results into tables and charts. Nothing here measures."""
