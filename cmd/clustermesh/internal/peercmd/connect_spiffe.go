package peercmd

import (
	"cmp"
	"context"
	"slices"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/wait"
	"causeway/k8s/remote"
	"causeway/observe/api"
)

// warnOfTrustDomain reports that c's cluster rejects a new peer's bundle. The
// connection itself works, so errors are ignored.
func (cn connector) warnOfTrustDomain(ctx context.Context, c *api.Client, peer string) {
	ctx, cancel := context.WithTimeout(ctx, bundleWait)
	defer cancel()
	for ; ctx.Err() == nil; wait.Sleep(ctx, bundleWait/10) {
		w, err := c.WorkloadIdentity(ctx)
		if err != nil || slices.ContainsFunc(w.Bundles, func(b api.TrustBundle) bool { return b.Cluster == peer }) {
			return
		}
		if why := cmp.Or(w.RejectedBundles[peer], rejectedBundleOf06(w.Problems, peer)); why != "" {
			cn.Warnf("in trust domain %s, %s", render.Printable(w.TrustDomain), render.Printable(why))
			return
		}
	}
}

// warnOfTrustDomains is warnOfTrustDomain for both clusters of a Kubernetes connect.
// It asks agents, because a CA holder may be a controller.
func (cn connector) warnOfTrustDomains(ctx context.Context, k kubeConnect) {
	ctx, cancel := context.WithTimeout(ctx, 5*bundleWait)
	defer cancel()
	var clients [2]*api.Client
	var names [2]string
	for i, name := range []string{k.Context, k.to} {
		c, err := cli.RemoteClient(k.Kubeconfig, name, remote.Place{Cluster: name, Namespace: k.Namespace})
		if err != nil {
			return
		}
		defer c.Close()
		w, err := c.WorkloadIdentity(ctx)
		own := slices.IndexFunc(w.Bundles, func(b api.TrustBundle) bool { return b.TrustDomain == w.TrustDomain })
		if err != nil || own < 0 {
			return
		}
		clients[i], names[i] = c, w.Bundles[own].Cluster
	}
	cn.warnOfTrustDomain(ctx, clients[0], names[1])
	cn.warnOfTrustDomain(ctx, clients[1], names[0])
}

// bundleWait covers an agent's delay in reading a new peer's bundle.
const bundleWait = 3 * time.Second
