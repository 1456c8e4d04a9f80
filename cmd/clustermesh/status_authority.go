package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"causeway/agent/api"
	"causeway/k8s/install"

	"github.com/spf13/cobra"
)

// checkAuthority adds a missing CA Secret to a cluster's status. Agents may not read
// Secrets, and a controller that restarts without it cannot report it.
func (e *env) checkAuthority(ctx context.Context, cmd *cobra.Command, s *api.Status) {
	const name = install.AuthorityName
	reported := slices.ContainsFunc(s.Problems, func(p string) bool { return strings.Contains(p, name) })
	if e.context == "" || e.lacksAuthority == nil || reported || !e.lacksAuthority(ctx, cmd, e.context) {
		return
	}
	s.OK = false
	s.AddProblems(api.ProblemEtcd, "the Secret "+name+" is missing, so no pod of etcd or the controller can start: "+
		"a running controller restores it within seconds; otherwise run clustermesh kvstore restore BACKUP "+
		"--extract-ca DIR, and kubectl create secret generic "+name+" --from-file DIR in Causeway's namespace")
}

func lacksAuthority(ctx context.Context, cmd *cobra.Command, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	k := kubeFlags{context: name}
	k.kubeconfig, _ = cmd.Flags().GetString("kubeconfig")
	c, err := k.open()
	return err == nil && c.LacksAuthority(ctx)
}
