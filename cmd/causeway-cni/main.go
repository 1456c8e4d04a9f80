//go:build linux

// Command causeway-cni is Causeway's CNI plugin and, under the name "loopback", the loopback
// plugin. The clustermesh binary can act as both, but a runtime starts them for every pod,
// and initializing that binary's packages costs more than connecting the pod.
package main

import (
	"os"

	"causeway/k8s/cni"
)

func main() { os.Exit(cni.RunAs(os.Args[0])) }
