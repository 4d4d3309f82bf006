# The S3 policy for the cluster. Convert it to JSON, and attach it to the user or role that the cluster uses:
#   grep -v '^#' bucket-policy.yaml | BUCKET=... envsubst > policy.json
# The cluster may then read s3://$BUCKET/sources, and change only s3://$BUCKET/home.
{
  "Version": "2012-10-17",
  "Statement": [
    {
      "Effect": "Allow",
      "Action": ["s3:ListBucket"],
      "Resource": ["arn:aws:s3:::${BUCKET}"]
    },
    {
      "Effect": "Allow",
      "Action": ["s3:GetObject"],
      "Resource": ["arn:aws:s3:::${BUCKET}/sources", "arn:aws:s3:::${BUCKET}/sources/*"]
    },
    {
      "Effect": "Allow",
      "Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"],
      "Resource": ["arn:aws:s3:::${BUCKET}/home", "arn:aws:s3:::${BUCKET}/home/*"]
    }
  ]
}
