"""Reads what earlier releases have stored. No other package knows their formats.

Everything that users have stored with any release must open whole. The code that opens a format calls one function of
this package, and then deals only with the present format. `coordination.releases` says which releases may run together.
"""
