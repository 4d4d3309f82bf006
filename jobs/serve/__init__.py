"""Generation behind OpenAI's protocol: `api` takes orders, `engine` writes them, `deployment` runs both."""
