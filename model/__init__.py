"""Tokenizer, transformer, loss and sampling in plain torch. Imports nothing else from this project."""

if __name__ == "model":  # its name in 0.1.0, by which Python finds it if the checkout is on `sys.path`
    import site

    site.addsitedir(f"{__path__[0]}/../src")
    from nextscale import _old_names

    _old_names.forward(__name__)
