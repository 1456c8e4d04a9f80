package gatewaycheck

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
	networkingv1 "k8s.io/api/networking/v1"

	"causeway/internal/kinds"
	"causeway/k8s/manifestfile"
	"causeway/k8s/objects"
	"causeway/lb/routing"
)

// Reader is the part of [objects.Reader] that a check uses.
type Reader interface {
	List(ctx context.Context, kind, namespace, labels string) ([]objects.Object, error)
	Get(ctx context.Context, id routing.ID) (objects.Object, error)
	Find(ctx context.Context, q objects.Query) ([]manifestfile.Item, error)
}

// parallelGets limits the load on the API server.
const parallelGets = 8

// Cluster checks the objects of one namespace or, if that is empty, of all. It needs
// the right to list Ingresses there, and makes do without any other.
func Cluster(ctx context.Context, r Reader, namespace string) (*Report, error) {
	c := newCheck()
	c.namespace = namespace
	c.sources = nil
	c.fetch = func(ids []routing.ID) ([]routing.ID, error) { return c.get(ctx, r, ids) }
	for _, kind := range slices.Concat(checkedKinds, contextKinds) {
		_, selects := c.selectedLabels()
		if (kind == kindNamespace && !selects) || (kind == kindClass && !c.hasAny(routing.KindGateway)) {
			continue
		}
		if err := c.list(ctx, r, kind); err != nil {
			return nil, err
		}
	}
	c.dropUnrelated()
	if err := c.findNginx(ctx, r); err != nil {
		return nil, err
	}
	if err := c.findPolicies(ctx, r); err != nil {
		return nil, err
	}
	if c.hasAny(gatewayKinds...) {
		if err := c.findAttachments(ctx, r); err != nil {
			return nil, err
		}
	}
	return c.run()
}

func (c *check) hasAny(kinds ...string) bool {
	for id := range c.objects {
		if slices.Contains(kinds, id.Kind) {
			return true
		}
	}
	return false
}

// findPolicies adds the network policies. Pods are read only where one applies.
func (c *check) findPolicies(ctx context.Context, r Reader) error {
	find := func(kind kinds.Kind, namespace string) error {
		found, err := r.Find(ctx, objects.Query{Kind: kind, Namespace: namespace})
		if errors.Is(err, objects.ErrForbidden) && namespace == "" && c.namespace != "" && !kind.ClusterScoped {
			found, err = r.Find(ctx, objects.Query{Kind: kind, Namespace: c.namespace})
		}
		if errors.Is(err, objects.ErrForbidden) {
			c.note("You may not list %s, so the check can miss a network policy that denies gateways", plural(kind.Name))
			return nil
		}
		for _, it := range found {
			c.network.add(it, "")
		}
		return err
	}
	c.fetchPods = func(namespace string) error {
		if _, fetched := c.network.pods[namespace]; fetched {
			return nil
		}
		c.network.pods[namespace] = nil
		return find(kinds.Named("Pod"), namespace)
	}
	for _, kind := range kinds.For(kinds.Policy) {
		if !kind.Restricts {
			continue
		}
		if err := find(kind, ""); err != nil {
			return err
		}
	}
	if c.network.policies == nil {
		return nil
	}
	return find(kinds.Named("Namespace"), "")
}

func isClusterScoped(kind string) bool { return kinds.Named(kind).ClusterScoped }

// list adds a kind's objects. It prefers those of all namespaces, because they can
// affect the checked ones.
func (c *check) list(ctx context.Context, r Reader, kind string) error {
	found, err := r.List(ctx, kind, "", "")
	c.unlisted[kind] = errors.Is(err, objects.ErrForbidden)
	if errors.Is(err, objects.ErrForbidden) && c.namespace != "" && !isClusterScoped(kind) {
		found, err = r.List(ctx, kind, c.namespace, "")
		if effect := effectOfOthers[kind]; err == nil && effect != "" {
			c.note("Other namespaces' %s are not visible. %s", plural(kind), effect)
		}
	}
	switch forbidden := errors.Is(err, objects.ErrForbidden); {
	case forbidden && kind == routing.KindIngress && c.namespace == "":
		return errors.New("you may not list Ingresses in all namespaces: check one with --namespace")
	case forbidden && kind == routing.KindIngress:
		return fmt.Errorf("you may not list Ingresses in the namespace %s: choose another with --namespace", c.namespace)
	case forbidden && slices.Contains(checkedKinds, kind):
		c.note("You may not list %s, so none was checked", plural(kind))
	case forbidden:
		c.note("You may not list %s, so the check assumes that there are none", plural(kind))
	case err != nil:
		return err
	}
	for _, o := range found {
		c.objects[objects.IDOf(o)] = o
	}
	return nil
}

var effectOfOthers = map[string]string{
	routing.KindIngress: "One for the same host can take paths, or add client certificates",
	"ReferenceGrant":    "References to those namespaces count as not permitted",
}

func plural(kind string) string {
	if stem, ok := strings.CutSuffix(kind, "y"); ok {
		return stem + "ies"
	}
	if strings.HasSuffix(kind, "s") {
		return kind + "es"
	}
	return kind + "s"
}

// dropUnrelated removes other namespaces' objects that cannot change a verdict, so
// that their Secrets are not read.
func (c *check) dropUnrelated() {
	if c.namespace == "" {
		return
	}
	hosts := map[string]bool{}
	for _, ing := range all[*networkingv1.Ingress](c) {
		for _, rule := range ing.Spec.Rules {
			hosts[rule.Host] = hosts[rule.Host] || ing.Namespace == c.namespace
		}
	}
	sharesHost := func(rule networkingv1.IngressRule) bool { return hosts[rule.Host] }
	for id, o := range c.objects {
		isShared := id.Kind == "ReferenceGrant" || id.Kind == routing.KindGateway || id.Kind == kindListenerSet
		if id.Namespace == "" || id.Namespace == c.namespace || isShared {
			continue
		}
		if ing, ok := o.(*networkingv1.Ingress); !ok || !slices.ContainsFunc(ing.Spec.Rules, sharesHost) {
			delete(c.objects, id)
		}
	}
}

// findNginx adds ingress-nginx's ConfigMaps, if they are visible.
func (c *check) findNginx(ctx context.Context, r Reader) error {
	selector := nameLabel + " in (" + strings.Join(nginxApps, ",") + ")"
	found, err := r.List(ctx, kindConfigMap, "", selector)
	if err != nil && !errors.Is(err, objects.ErrForbidden) {
		return err
	}
	c.nginxHidden = err != nil

	// The namespaces of ingress-nginx's manifests, and of MicroK8s.
	names := streamConfigMaps
	namespaces := map[string]bool{"ingress-nginx": true, "ingress": true}
	if len(found) == 0 {
		names = slices.Concat(names, nginxConfigMaps)
	}
	for _, o := range found {
		c.objects[objects.IDOf(o)], namespaces[o.GetNamespace()] = o, true
	}
	for namespace := range namespaces {
		for _, name := range names {
			if o, _ := r.Get(ctx, routing.ID{Kind: kindConfigMap, Namespace: namespace, Name: name}); o != nil {
				c.objects[objects.IDOf(o)] = o
			}
		}
	}
	return ctx.Err()
}

// get reads only the objects that are referred to, and never lists Secrets.
func (c *check) get(ctx context.Context, r Reader, ids []routing.ID) (unknown []routing.ID, err error) {
	found := make([]objects.Object, len(ids))
	forbidden := make([]bool, len(ids))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelGets)
	for i, id := range ids {
		group.Go(func() (err error) {
			found[i], err = r.Get(ctx, id)
			forbidden[i] = errors.Is(err, objects.ErrForbidden)
			if forbidden[i] {
				return nil
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	for i, id := range ids {
		if found[i] != nil {
			c.objects[id] = found[i]
		} else if forbidden[i] {
			unknown = append(unknown, id)
			c.note("You may not read some %s, so the check assumes that they exist and are valid", plural(id.Kind))
		}
	}
	return unknown, nil
}
