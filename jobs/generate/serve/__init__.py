"""Serve a model over HTTP with an OpenAI-compatible API, for `nextscale serve`.

Read `order.py` first. An *order* is one client request in the server's internal form, together with the queue
of events that carries the response back. `api.py` has the HTTP routes, which turn the request bodies of
`bodies.py` into orders. `engine.py` generates the samples of several orders in one batch, and `deployment.py`
runs both on Ray Serve.

An *adjustment* is a note in the response that says where the server departed from the request, for example by
ignoring an unsupported parameter. An order is *abandoned* once its client no longer reads the response.
"""
