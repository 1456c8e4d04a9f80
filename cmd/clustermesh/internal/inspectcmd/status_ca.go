package inspectcmd

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/problem"
	"causeway/k8s/install"
	"causeway/observe/api"
	"causeway/observe/overview/incident"
)

// checkCA adds a missing CA Secret to a cluster's status. Agents may not read
// Secrets, and a controller that restarts without it cannot report it.
func checkCA(ctx context.Context, e *cli.Env, cmd *cobra.Command, s *api.Status) {
	const name = install.AuthorityName
	reported := slices.ContainsFunc(s.ProblemDetails, func(p api.Problem) bool {
		return p.Code == problem.CodeCAMissing || isMissingCAOf06(p)
	})
	if e.Context == "" || e.IsCAMissing == nil || reported || !e.IsCAMissing(ctx, cmd, e.Context) {
		return
	}

	missing := problem.New(problem.Etcd,
		"the Secret %s is missing, so no pod of etcd or the controller can start", name).
		Fix("a running controller restores it within seconds; otherwise run clustermesh kvstore "+
			"restore BACKUP --extract-ca DIR, and kubectl create secret generic %s --from-file DIR in "+
			"Causeway's namespace", name).
		WithCode(problem.CodeCAMissing)
	s.AddProblems(api.ProblemOf(missing))
	s.OK = false
	if f := s.Findings; f != nil {
		f.Causes = append(f.Causes, incident.CauseOf(api.ProblemOf(missing)))
	}
}

// IsCAMissing reports whether a context's CA Secret is known to be missing.
func IsCAMissing(ctx context.Context, cmd *cobra.Command, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	k := cli.KubeFlags{Context: name}
	k.Kubeconfig, _ = cmd.Flags().GetString("kubeconfig")
	c, err := k.Open()
	return err == nil && c.LacksAuthority(ctx)
}
