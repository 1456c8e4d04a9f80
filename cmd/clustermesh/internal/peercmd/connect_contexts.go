package peercmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/scope"
	"causeway/k8s/install"
	"causeway/k8s/remote"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// kubeConnect selects the two Kubernetes clusters to connect.
type kubeConnect struct {
	cli.KubeFlags
	to string
	// toScope holds the exports and imports of the cluster of --to.
	toScope scope.Scope
}

func (k *kubeConnect) add(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&k.Namespace, "namespace", "n", install.DefaultNamespace, "`NAMESPACE` of Causeway")
	cmd.Flags().StringVar(&k.to, "to", "", "kubeconfig `CONTEXT` of the other cluster, instead of a token")
	cmd.Flags().Var(&namespacesFlag{to: &k.toScope.Export}, "to-export",
		"like --export: `NAMESPACES` of the cluster of --to")
	cmd.Flags().Var(&namespacesFlag{to: &k.toScope.Import}, "to-import",
		"like --import: `NAMESPACES` of the cluster of --to")
	cmd.Flags().Lookup("to-import").DefValue = "as --to-export"
}

// selectClusters sets the contexts from the global flags. With a token and a local
// agent, there are none.
func (k *kubeConnect) selectClusters(e *cli.Env, cmd *cobra.Command) error {
	if cmd.Flags().Changed("all-contexts") {
		return cli.UsageError("--all-contexts does not apply: connect two clusters at a time, with --context and --to")
	}
	names, err := e.Contexts(cmd)
	if err != nil {
		return err
	}

	k.Kubeconfig, _ = cmd.Flags().GetString("kubeconfig")
	switch {
	case len(names) == 2 && k.to == "":
		k.Context = names[0]
		k.to = names[1]
	case len(names) > 2 && k.to == "":
		return cli.UsageError("connect two clusters at a time: a third one joins the mesh through either of them")
	case len(names) > 0:
		k.Context = names[len(names)-1]
	case k.to != "":
		k.Context = e.UseCurrentContext(cmd)
	}
	return nil
}

// hasBoth reports whether the command line describes the other cluster too, and so
// needs no token.
func (k *kubeConnect) hasBoth() bool { return k.to != "" || k.toScope.Limited() }

// tokenMargin is the time by which a token outlives the connect's timeout.
const tokenMargin = time.Minute

// connectContexts connects two Kubernetes clusters through their agents.
func (cn connector) connectContexts(
	cmd *cobra.Command, k kubeConnect, args []string, req api.ConnectRequest, timeout time.Duration, f render.Format,
) error {
	switch {
	case k.to == "":
		return cli.UsageError("--to-export and --to-import require --to: " +
			"with a token, pass --export and --import to token create")
	case len(args) > 0:
		return cli.UsageError("a token cannot be combined with --to, which creates its own token: remove one of them")
	case k.Context == "":
		return cli.UsageError("connecting two Kubernetes clusters requires both --context and --to, each a kubeconfig context")
	case k.Context == k.to:
		return cli.UsageError("--context and --to are both %q: a cluster cannot connect to itself", k.to)
	}

	// One person administers both clusters.
	if !cmd.Flags().Changed("introduce") {
		req.Introduce = api.Introductions(req.Via == "" && !req.Scope.Limited() && !k.toScope.Limited())
	}

	from, err := cli.RemoteClient(k.Kubeconfig, k.Context, remote.Place{Cluster: k.Context, Namespace: k.Namespace, CAHolder: true})
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := cli.RemoteClient(k.Kubeconfig, k.to, remote.Place{Cluster: k.to, Namespace: k.Namespace, CAHolder: true})
	if err != nil {
		return err
	}
	defer to.Close()
	for _, name := range []string{k.Context, k.to} {
		cn.WarnAboutPolicies(cmd.Context(), cli.KubeFlags{Kubeconfig: k.Kubeconfig, Context: name})
	}
	if err := cn.joinClusters(cmd.Context(), from, to, req, k.toScope, timeout, f); err != nil {
		return err
	}
	cn.warnOfTrustDomains(cmd.Context(), k)
	cn.PrintNext(f, cli.HintsAfterConnect(k.Context)...)
	return nil
}

// tokenDeleteTimeout limits the attempt to delete an unused token.
const tokenDeleteTimeout = 10 * time.Second

// joinClusters has one cluster use a token of the other. The token is never shown,
// and does not outlive a failure or a repair. It comes from to, unless only from can be dialed.
func (cn connector) joinClusters(
	ctx context.Context, from, to *api.Client, req api.ConnectRequest, toScope scope.Scope, timeout time.Duration,
	f render.Format,
) error {
	// A cluster keeps its scope, whether it issues the token or uses it.
	scopes := map[*api.Client]scope.Scope{from: req.Scope, to: toScope}
	var unused []issuedToken
	defer func() {
		for _, t := range unused {
			cn.deleteToken(ctx, t, timeout+tokenMargin)
		}
	}()
	issue := func(issuer, joiner *api.Client) error {
		token, err := issuer.CreateToken(ctx, api.TokenRequest{
			TTL: int64((timeout + tokenMargin) / time.Second), Via: req.Via, Scope: scopes[issuer], Widen: req.Widen,
			Introduce: req.Introduce,
		})
		if err != nil {
			return fmt.Errorf("create a token at %s: %w", issuer.Socket(), err)
		}
		unused = append(unused, issuedToken{token, issuer, joiner})
		return nil
	}
	use := func(i int) error {
		printNotes(cn.Err, unused[i].Token)
		req.Token = unused[i].Text
		req.Scope = scopes[unused[i].joiner]
		last, err := cn.join(ctx, unused[i].joiner, req, timeout, f)
		if err == nil && !last.Repaired {
			unused = slices.Delete(unused, i, i+1)
		}
		return err
	}
	if err := issue(to, from); err != nil {
		return err
	}
	canReverse := func() bool { return issue(from, to) == nil && len(unused[1].Transit) > 0 }
	if req.Via == "" && unused[0].DialOnly && canReverse() {
		return use(1)
	}
	err := use(0)
	if len(unused) == 0 || len(unused[0].Transit) == 0 || !errors.As(err, new(noPathError)) || !canReverse() {
		return err
	}
	fmt.Fprintf(cn.Err, "%s; trying the other direction\n", cli.CleanError(err.Error()))
	return use(1)
}

// issuedToken is a token, with the cluster that created it and the one that is to use it.
type issuedToken struct {
	*api.Token
	issuer, joiner *api.Client
}

func (cn connector) deleteToken(ctx context.Context, t issuedToken, ttl time.Duration) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tokenDeleteTimeout)
	defer cancel()
	if err := t.issuer.DeleteToken(ctx, t.ID); err != nil && !errors.Is(err, api.ErrNotFound) {
		fmt.Fprintf(cn.Err, "failed to delete token %s at %s, which expires within %s: %s\n",
			render.Printable(t.ID), render.Printable(t.issuer.Socket()), render.Duration(ttl), cli.CleanError(err.Error()))
	}
}
