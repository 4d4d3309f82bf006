from nextscale.jobs.curate.rules import Rule

RULES = (Rule("few_panels", "min_panels", "panels", "the number of panels"),)
