"""Tests with a real Kubernetes control plane, and a stand-in for the kubelet."""
