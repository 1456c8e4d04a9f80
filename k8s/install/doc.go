// Package install installs Causeway in a Kubernetes cluster, changes the installation and
// uninstalls it.
//
// [Cluster.Plan] completes the options with what it detects, and [Cluster.Install] applies their
// objects. For a Helm release, [Cluster.Prepare] does everything except applying them.
// The options are in package options, and the objects come from the Helm chart in deploy/helm.
//
// This package puts the steps in order. Its internal packages do the work: detect reads a
// cluster's setup, preflight checks it, chart renders the objects, etcdstore prepares etcd,
// rollout waits for pods, and uninstall removes them.
package install
