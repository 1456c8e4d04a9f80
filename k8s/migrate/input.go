package migrate

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"causeway/internal/cilium"
	"causeway/internal/kinds"
	"causeway/k8s/manifestfile"
	"causeway/k8s/migrate/internal/gitops"
	"causeway/k8s/migrate/internal/metallb"
	"causeway/k8s/objects"
)

const (
	kindEgress      = "CiliumEgressGatewayPolicy"
	kindPodPool     = "CiliumPodIPPool"
	kindPlugin      = "CiliumDatapathPlugin"
	kindNodeConfig  = "CiliumNodeConfig"
	kindClassConfig = "CiliumGatewayClassConfig"
)

// listedKinds returns those of which every object is read.
var listedKinds = sync.OnceValue(func() []kinds.Kind {
	all := slices.Clone(kinds.For(kinds.Policy))
	for name := range strings.FieldsSeq(`Node Namespace Pod Service Ingress IngressClass Gateway GatewayClass
		ReferenceGrant CiliumEnvoyConfig CiliumClusterwideEnvoyConfig CiliumLocalRedirectPolicy`) {
		all = append(all, kinds.Named(name))
	}
	for _, name := range []string{
		kindEgress, kindPodPool, kindPlugin, kindNodeConfig, kindClassConfig, metallb.KindPool, metallb.KindL2,
		metallb.KindCluster, metallb.KindPeer, metallb.KindAdvertisement, metallb.KindOverride, metallb.KindLegacy,
	} {
		all = append(all, kinds.Kind{
			Name: name, Resource: strings.Replace(strings.ToLower(name)+"s", "policys", "policies", 1),
			Group: "cilium.io", Versions: []string{"v2", "v2alpha1"},
			ClusterScoped: name != kindNodeConfig && name != kindClassConfig,
		})
	}
	return all
})

// stateKinds are written by Cilium itself.
var stateKinds = []string{"CiliumNode", "CiliumEndpoint", "CiliumEndpointSlice", "CiliumIdentity", "CiliumBGPNodeConfig"}

// Reader is the part of [objects.Reader] that a check uses.
type Reader interface {
	Find(ctx context.Context, q objects.Query) ([]manifestfile.Item, error)
}

// Cluster checks a cluster. Kinds that the user may not list are errors in the report.
func Cluster(ctx context.Context, r Reader, o Options) (*Report, error) {
	c, err := newCheck(o)
	if err != nil {
		return nil, err
	}
	namespace, err := c.findConfig(ctx, r)
	if err != nil {
		return nil, err
	}
	daemons := kinds.Kind{Name: "DaemonSet", Resource: "daemonsets", Group: "apps", Versions: []string{"v1"}}
	queries := []objects.Query{
		{Kind: daemons, Namespace: namespace},
		{Kind: kinds.Named("ConfigMap"), Namespace: namespace, Name: masqueradeConfig},
	}
	for _, name := range peerSecrets {
		queries = append(queries, objects.Query{Kind: kinds.Named("Secret"), Namespace: namespace, Name: name})
	}
	for _, k := range listedKinds() {
		queries = append(queries, objects.Query{Kind: k, MetadataOnly: k.Name == "Pod"})
	}
	for _, q := range queries {
		found, err := r.Find(ctx, q)
		switch forbidden := errors.Is(err, objects.ErrForbidden); {
		case forbidden && q.Kind.Name == "Secret":
			c.Notes = append(c.Notes, "You may not read the Secret "+q.Name+", so ClusterMesh's peers may be missing")
		case forbidden:
			c.fail(subject{name: q.Kind.Resource}, "you may not list them, so the verdicts may be too good")
		case err != nil:
			return nil, err
		}
		c.add(found)
	}
	return c.run(), nil
}

// findConfig adds Cilium's ConfigMap, and returns its namespace.
func (c *check) findConfig(ctx context.Context, r Reader) (string, error) {
	q := objects.Query{Kind: kinds.Named("ConfigMap"), Namespace: c.options.Namespace, Name: cilium.ConfigName}
	found, err := r.Find(ctx, q)
	if err != nil && !errors.Is(err, objects.ErrForbidden) {
		return "", err
	}
	c.add(found)
	if all := c.all("ConfigMap"); len(all) == 1 {
		return all[0].Metadata.Namespace, nil
	}
	err = cmp.Or(err, fmt.Errorf("found %d ConfigMaps named %s", len(found), cilium.ConfigName))
	return "", fmt.Errorf("%w: name Cilium's namespace with --namespace, or check files with -f", err)
}

func (c *check) add(items []manifestfile.Item) {
	for _, it := range items {
		c.addObject(gitops.Object{Item: it})
	}
}

// addObject keeps an object if a rule reads it.
func (c *check) addObject(in gitops.Object) {
	o := &object{Item: in.Item, places: in.Locate, render: in.Render, deployedBy: in.DeployedBy}
	group, _, _ := strings.Cut(strings.TrimPrefix(o.APIVersion, "v1"), "/")
	listed := listedKinds()
	i := slices.IndexFunc(listed, func(k kinds.Kind) bool { return k.Name == o.Kind && (k.Group == group || group == "") })

	var head struct{ Metadata struct{ Name string } }
	_ = json.Unmarshal(o.JSON, &head) // A malformed object is reported below, if it matters.
	name := head.Metadata.Name
	wanted := i >= 0 || o.Pod() != nil || (o.Kind == "Secret" && slices.Contains(peerSecrets, name)) ||
		(o.Kind == "ConfigMap" && (name == cilium.ConfigName || name == masqueradeConfig))

	switch {
	case !wanted:
		if (group == "cilium.io" || group == "isovalent.com") && !slices.Contains(stateKinds, o.Kind) {
			c.Unknown = append(c.Unknown, "kind "+o.Kind)
		}
		return
	case o.Encrypted && o.Kind == "Secret":
		c.mesh = cmp.Or(c.mesh, subject{name: "Secret " + name, source: o.Source})
		c.Notes = append(c.Notes, o.Source+" is encrypted, so ClusterMesh's peers may be missing")
		return
	case c.fromFiles && !c.prepare(o):
		return
	}

	err := json.Unmarshal(o.JSON, o)
	o.Metadata.Namespace = cmp.Or(o.Metadata.Namespace, c.options.Namespace, "default")
	if i >= 0 && listed[i].ClusterScoped {
		o.Metadata.Namespace = ""
	}

	switch earlier := c.objects[o.id()]; {
	case err != nil:
		c.fail(o.subject(), describeMalformed(err))
	case o.Metadata.Name == "" && o.Metadata.GenerateName == "":
		c.fail(subject{name: o.Kind, source: o.Source}, "it has no name")
	case earlier == nil:
		c.objects[o.id()] = o
	case bytes.Equal(earlier.JSON, o.JSON):
	case judgedAlone(o):
		c.variants = append(c.variants, o)
	case earlier.Source == o.Source && earlier.deployedBy != o.deployedBy:
		c.fail(o.subject(), "it is deployed in two versions, by "+cmp.Or(earlier.deployedBy, "itself")+" and by "+
			cmp.Or(o.deployedBy, "itself")+". Check one cluster at a time")
	default:
		c.fail(o.subject(), "it is also in "+earlier.Source+". Check one cluster at a time, after applying patches")
	}
}

// judgedAlone reports whether an object's findings depend on no other version of it,
// so that all versions can be checked.
func judgedAlone(o *object) bool {
	isWorkload := o.Pod() != nil && o.Metadata.Name != "cilium"
	return isWorkload || strings.HasSuffix(o.Kind, "NetworkPolicy") || slices.Contains([]string{"Service", "Namespace", "Gateway"}, o.Kind)
}
