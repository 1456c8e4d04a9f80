package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/version"
)

// minimumVersion is the oldest tested Kubernetes. The objects use only older
// features.
const minimumVersion = "1.28.0"

// defaultClass is the annotation that marks the default StorageClass.
const defaultClass = "storageclass.kubernetes.io/is-default-class"

// CheckCluster runs preflight checks for the options and returns all failures
// together.
func (c *Cluster) CheckCluster(ctx context.Context, o Options) error {
	server, err := c.version(ctx)
	if err != nil {
		return fmt.Errorf("the API server %s: %w", c.host, err)
	}
	if v, err := version.ParseGeneric(server); err != nil || v.LessThan(version.MustParseGeneric(minimumVersion)) {
		return fmt.Errorf("the API server %s has version %s: at least %s is required", c.host, server, minimumVersion)
	}
	return errors.Join(c.checkPermissions(ctx, o), c.checkNetwork(ctx, o), c.checkAddresses(ctx, o),
		c.checkCilium(ctx, o), c.checkPorts(ctx, o), c.checkStore(ctx, o))
}

// checkPermissions checks that the user may create each kind of object.
func (c *Cluster) checkPermissions(ctx context.Context, o Options) error {
	objects, err := Objects(o)
	if err != nil {
		return err
	}
	all, err := entries(objects)
	if err != nil {
		return err
	}
	type right struct{ verb, group, resource, namespace string }
	wanted := []right{{"create", "", "secrets", o.Namespace}, {"get", "", "secrets", o.Namespace}}
	for _, e := range c.supported(ctx, all, func(Step) {}) {
		for _, verb := range []string{"get", "create", "patch"} {
			r := right{verb, e.resource().Group, e.resource().Resource, e.GetNamespace()}
			if !slices.Contains(wanted, r) {
				wanted = append(wanted, r)
			}
		}
	}
	var missing []string
	for _, r := range wanted {
		review := ofKind("authorization.k8s.io/v1", "SelfSubjectAccessReview")
		review.Object["spec"] = map[string]any{
			"resourceAttributes": map[string]any{
				"verb": r.verb, "group": r.group, "resource": r.resource, "namespace": r.namespace,
			},
		}
		answer, err := c.of(review).Create(ctx, review.Unstructured, metav1.CreateOptions{})
		if err != nil {
			return fmt.Errorf("the API server %s: check RBAC permissions: %w", c.host, err)
		}
		if allowed, _, err := unstructured.NestedBool(answer.Object, "status", "allowed"); err != nil || !allowed {
			missing = append(missing, r.verb+" "+r.resource)
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("you are not allowed to %s at %s: this requires more permissions, such as the ClusterRole cluster-admin", strings.Join(missing, ", "), c.host)
	}
	return nil
}

// checkAddresses rejects routing by node CIDR behind a plugin with its own IPAM.
// Agents could connect none of its pods, so no new pod would start.
func (c *Cluster) checkAddresses(ctx context.Context, o Options) error {
	if o.Mode != ModeChained || o.RouteByAddress {
		return nil
	}
	s, err := c.survey(ctx)
	if err != nil {
		return err
	}
	if why := s.outsideNodeCIDRs(); why != "" {
		return fmt.Errorf("routing by node CIDR cannot work, because %s: install with --route-by-address", why)
	}
	return nil
}

// checkStore checks that a new etcd cluster can be scheduled. An existing one
// is exempt, because it keeps running when nodes or StorageClasses are removed.
func (c *Cluster) checkStore(ctx context.Context, o Options) error {
	has, err := c.Installed(ctx, o.Namespace)
	if err == nil {
		return c.checkStoreChange(ctx, *has, o)
	}
	if !errors.Is(err, ErrNotInstalled) {
		return err
	}
	return errors.Join(c.checkStorage(ctx, o), c.checkNodes(ctx, o))
}

var errNoDefaultClass = errors.New("there is no default StorageClass for the etcd volumes")

// checkStorage rejects volume claims that could never be bound.
func (c *Cluster) checkStorage(ctx context.Context, o Options) error {
	if len(o.StoreNodes) > 0 {
		return nil
	}
	classes, err := c.of(ofKind("storage.k8s.io/v1", "StorageClass")).List(ctx, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: list StorageClasses: %w", c.host, err)
	}
	var names []string
	for _, class := range classes.Items {
		if class.GetName() == o.StorageClass || o.StorageClass == "" && class.GetAnnotations()[defaultClass] == "true" {
			return nil
		}
		names = append(names, class.GetName())
	}
	if o.StorageClass != "" {
		return fmt.Errorf("there is no StorageClass %s for the etcd volumes: pass --etcd-storage-class with one of %s",
			o.StorageClass, orNone(names))
	}
	return fmt.Errorf("%w: pass --etcd-storage-class with one of %s", errNoDefaultClass, orNone(names))
}

// checkNodes rejects more etcd members than nodes, since each member needs its own.
func (c *Cluster) checkNodes(ctx context.Context, o Options) error {
	nodes, err := listObjects[corev1.Node](ctx, c, "", metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: list Nodes: %w", c.host, err)
	}
	if n := len(nodes); n < o.Members {
		return fmt.Errorf("the cluster has %d nodes, but the %d etcd members need one each: pass --etcd-members 1",
			n, o.Members)
	}
	return checkStoreNodes(nodes, o)
}

func orNone(names []string) string {
	if len(names) == 0 {
		return "(there is none; --etcd-nodes stores the data on the nodes' disks)"
	}
	return strings.Join(names, ", ")
}
