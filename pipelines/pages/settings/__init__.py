"""The place Settings: one page that changes the recipe's values, and one that shows their origins."""
