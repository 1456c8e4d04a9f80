package kubeadm

import (
	"context"
	"os/exec"
)

// This file is for tests that open sockets in the bed themselves.

// OutsideNamespace returns the name of the outside host's network namespace.
func (b *Bed) OutsideNamespace() string {
	return b.namespace("outside")
}

// CgroupCommand returns a command that sees the machine's files and processes, but
// is in the node's cgroup and network namespace. Its sockets count as the node's.
func (n Node) CgroupCommand(ctx context.Context, args ...string) *exec.Cmd {
	return n.bed.command(ctx, n.Name+"/node/init.scope", enterNetwork(n.Namespace()), args)
}
