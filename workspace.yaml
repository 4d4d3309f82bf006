# What `dagster dev` loads when it is started here; `nextscale up` does the same with a home and a recipe.
load_from:
  - python_module:
      module_name: nextscale.pipelines.code_location
      location_name: nextscale.pipelines.definitions
