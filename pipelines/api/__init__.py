"""What `import nextscale` offers, and the command line calls: `load` and `Project`."""
