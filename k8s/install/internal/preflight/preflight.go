// Package preflight checks whether options can work in a cluster, before it is changed. It
// changes nothing. The CLI and the chart's setup Job run the same checks.
package preflight

import (
	"context"
	"errors"
	"fmt"

	"k8s.io/apimachinery/pkg/util/version"

	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// MinimumVersion is the oldest tested Kubernetes. The objects use only older
// features.
const MinimumVersion = "1.28.0"

// A Lookup returns the options of the installation in a namespace, or nil if there is none.
type Lookup func(ctx context.Context, namespace string) (*options.Options, error)

// A Checker runs the checks against one cluster.
type Checker struct {
	api       *kube.Client
	detector  detect.Detector
	installed Lookup
}

// New returns a Checker for a cluster.
func New(api *kube.Client, installed Lookup) *Checker {
	return &Checker{api: api, detector: detect.New(api), installed: installed}
}

// Of returns the checks for known installed options, which are nil if there are none.
func (pf Checker) Of(has *options.Options) Checker {
	pf.installed = func(context.Context, string) (*options.Options, error) { return has, nil }
	return pf
}

// CheckCluster runs the checks that the user may skip, and returns all failures together.
func (pf Checker) CheckCluster(ctx context.Context, o options.Options) error {
	server, err := pf.api.Version(ctx)
	if err != nil {
		return fmt.Errorf("the API server %s: %w", pf.api.Host, err)
	}
	if v, err := version.ParseGeneric(server); err != nil || v.LessThan(version.MustParseGeneric(MinimumVersion)) {
		return fmt.Errorf("the API server %s has version %s: at least %s is required",
			pf.api.Host, server, MinimumVersion)
	}
	network := pf.CheckNetwork(ctx, o)
	if network == nil { // Behind another plugin, Nodes need no pod CIDR.
		network = pf.checkNodeCIDRs(ctx, o)
	}
	return errors.Join(pf.checkPermissions(ctx, o), network, pf.checkAddresses(ctx, o),
		pf.CheckCilium(ctx, o), pf.checkEncryption(ctx, o), pf.checkPorts(ctx, o), pf.CheckStore(ctx, o))
}

// CheckStore checks the change to the installed etcd, or else the place of a new one.
func (pf Checker) CheckStore(ctx context.Context, o options.Options) error {
	has, err := pf.installed(ctx, o.Namespace)
	if err != nil {
		return err
	}
	if has != nil {
		return etcdstore.CheckRollout(ctx, pf.api, *has, o)
	}
	return etcdstore.CheckNew(ctx, pf.api, o)
}
