# kubectl create -f ray-job.yaml
# Builds the whole recipe on ray-cluster.yaml, without Dagster's servers. Create the job again to resume.
apiVersion: ray.io/v1
kind: RayJob
metadata: {generateName: run-}
spec:
  clusterSelector: {ray.io/cluster: nextscale}
  entrypoint: nextscale run --recipe /recipe/recipe.yaml
