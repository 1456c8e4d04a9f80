// Package install installs Causeway in a Kubernetes cluster, changes the installation and
// uninstalls it.
//
// [Cluster.Plan] completes the options with what it detects, and [Cluster.Install] applies their
// objects. For a Helm release, [Cluster.Prepare] does everything except applying them.
// The options are in package options, and the objects come from the Helm chart in deploy/helm.
package install
