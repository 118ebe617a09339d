"""The Helm chart and the Kubernetes guides, on a real control plane."""
