package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/version"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// minimumVersion is the oldest tested Kubernetes. The objects use only older
// features.
const minimumVersion = "1.28.0"

// preflight checks whether options can work in a cluster, before it is changed.
type preflight struct {
	api      *kube.Client
	detector detect.Detector
	// installed returns the installed options, or ErrNotInstalled.
	installed func(ctx context.Context, namespace string) (*options.Options, error)
}

// of returns the checks for known installed options, which are nil if there are none.
func (pf preflight) of(has *options.Options) preflight {
	pf.installed = func(context.Context, string) (*options.Options, error) {
		if has == nil {
			return nil, ErrNotInstalled
		}
		return has, nil
	}
	return pf
}

// CheckCluster runs preflight checks for the options and returns all failures
// together.
func (c *Cluster) CheckCluster(ctx context.Context, o options.Options) error {
	return c.preflight.checkCluster(ctx, o)
}

func (pf preflight) checkCluster(ctx context.Context, o options.Options) error {
	server, err := pf.api.Version(ctx)
	if err != nil {
		return fmt.Errorf("the API server %s: %w", pf.api.Host, err)
	}
	if v, err := version.ParseGeneric(server); err != nil || v.LessThan(version.MustParseGeneric(minimumVersion)) {
		return fmt.Errorf("the API server %s has version %s: at least %s is required",
			pf.api.Host, server, minimumVersion)
	}
	network := pf.checkNetwork(ctx, o)
	if network == nil { // Behind another plugin, Nodes need no pod CIDR.
		network = pf.checkNodeCIDRs(ctx, o)
	}
	return errors.Join(pf.checkPermissions(ctx, o), network, pf.checkAddresses(ctx, o),
		pf.checkCilium(ctx, o), pf.checkEncryption(ctx, o), pf.checkPorts(ctx, o), pf.checkStore(ctx, o))
}

// checkPermissions checks that the user may create each kind of object.
func (pf preflight) checkPermissions(ctx context.Context, o options.Options) error {
	if o.Release != "" { // Helm creates the objects, as another user.
		return nil
	}
	all, err := chart.Entries(o)
	if err != nil {
		return err
	}
	type right struct{ verb, group, resource, namespace string }
	wanted := []right{{"create", "", "secrets", o.Namespace}, {"get", "", "secrets", o.Namespace}}
	for _, e := range chart.Supported(ctx, pf.api, all, func(progress.Step) {}) {
		for _, verb := range []string{"get", "create", "patch"} {
			r := right{verb, e.Resource().Group, e.Resource().Resource, e.GetNamespace()}
			if !slices.Contains(wanted, r) {
				wanted = append(wanted, r)
			}
		}
	}
	var missing []string
	for _, r := range wanted {
		review := kube.OfKind("authorization.k8s.io/v1", "SelfSubjectAccessReview")
		review.Object["spec"] = map[string]any{
			"resourceAttributes": map[string]any{
				"verb": r.verb, "group": r.group, "resource": r.resource, "namespace": r.namespace,
			},
		}
		result, err := pf.api.Resource(review).Create(ctx, review.Unstructured, metav1.CreateOptions{})
		if err != nil {
			return fmt.Errorf("the API server %s: check RBAC permissions: %w", pf.api.Host, err)
		}
		if allowed, _, err := unstructured.NestedBool(result.Object, "status", "allowed"); err != nil || !allowed {
			missing = append(missing, r.verb+" "+r.resource)
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf(
			"you are not allowed to %s at %s: this requires more permissions, such as the ClusterRole cluster-admin",
			strings.Join(missing, ", "), pf.api.Host)
	}
	return nil
}

// checkAddresses rejects routing by node CIDR behind a plugin with its own IPAM.
// Agents could connect none of its pods, so no new pod would start.
func (pf preflight) checkAddresses(ctx context.Context, o options.Options) error {
	if o.Mode != options.ModeChained || o.RouteByAddress {
		return nil
	}
	s, err := podnetwork.Take(ctx, pf.api)
	if err != nil {
		return err
	}
	if why := s.OutsideNodeCIDRs(); why != "" {
		return fmt.Errorf("routing by node CIDR cannot work, because %s: install with %s",
			why, helmvalues.Setting("route-by-address", true))
	}
	return nil
}

// checkStore checks the change to the installed etcd, or else the place of a new one.
func (pf preflight) checkStore(ctx context.Context, o options.Options) error {
	has, err := pf.installed(ctx, o.Namespace)
	if err == nil {
		return etcdstore.CheckRollout(ctx, pf.api, *has, o)
	}
	if !errors.Is(err, ErrNotInstalled) {
		return err
	}
	return etcdstore.CheckNew(ctx, pf.api, o)
}
