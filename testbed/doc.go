// Package testbed runs whole clusters on one machine. Every node, pod and etcd
// is a network namespace with its own process; neither networking nor storage
// is mocked. It backs "clustermesh testbed", "clustermesh demo" and the
// end-to-end tests in testbed/e2e.
//
// Start reading at bed.go and up.go. A prefix groups the files of a larger job:
// kubernetes runs Kubernetes, network runs or models other CNI plugins, scenario
// parses and runs fault scenarios, and demo is the demo.
//
// A [Bed] keeps its state in a directory. Resources outside it (namespaces in
// /run/netns and a cgroup tree) have the test-bed's ID in their names, so
// [Clean] finds them without any saved state. The host's network namespace is
// never reconfigured.
//
// Several processes may operate on one test-bed concurrently. Lock order: the
// operation lock (lock.go), then the state lock.
//
// With Kubernetes, each cluster gets a new CA. Kubelets have Node authorization and
// NodeRestriction, anonymous access is limited to health checks, and no secrets appear in
// arguments or logs. Leader election is off, and the MCS-API CRDs are preinstalled. Each
// node's default route uses eth1, on the external network, and pods' traffic to the API
// server is masqueraded. Only the forwarder for kubectl is in the host's network namespace,
// and no traffic leaves the machine.
package testbed
