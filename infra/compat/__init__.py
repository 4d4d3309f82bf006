"""Support for what earlier releases stored or submitted. Nothing here is needed to understand `infra`."""
