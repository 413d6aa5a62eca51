# KV in an S3 bucket, without storage pods. Servers can scale to zero, and come back warm.
# Name your bucket below, give it a lifecycle rule (docs/BUCKET.md), and create the servers' variables:
#
#   kubectl create secret generic kvasir-bucket --from-literal=AWS_REGION=eu-west-1 \
#     --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=...
#
# Other providers than AWS also need AWS_ENDPOINT_URL. With EKS Pod Identity, leave out the two keys.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvasir-stores
data:
  url: s3://your-bucket/kvasir
  responses: postgresql://kvasir@kvasir-postgres/kvasir,15G
