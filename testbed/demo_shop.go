package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"causeway/observe/api"

	"golang.org/x/sync/errgroup"
)

// shopClusters are the clusters of [DemoShop].
var shopClusters = []string{"east", "north", "west"}

// shopWorkload has one pod in each of its clusters.
type shopWorkload struct {
	namespace, name string
	clusters        []string
	// annotations, as YAML, make it a global Service. Without any it is a client.
	annotations string
	calls       []shopCall
}

// shopCall is a constant rate of requests per second to a Service.
type shopCall struct {
	service, path string
	rate          float64
}

const (
	shopGlobal = `service.cilium.io/global: "true"`
	shopLocal  = shopGlobal + `, service.cilium.io/affinity: local`
	shopL7     = shopGlobal + `, service.cilium.io/lb-l7: enabled`
)

// shopWorkloads has servers before their clients, so that the first requests find backends.
var shopWorkloads = []shopWorkload{
	{"bank", "ledger", []string{"north"}, shopGlobal, nil},
	{"ops", "scanner", []string{"west"}, "", []shopCall{{"ledger", "/entries", 0.2}}},
	{"bank", "payments", []string{"north"}, shopL7, []shopCall{{"ledger", "/entries", 1}}},
	{"shop", "checkout", []string{"east"}, shopL7, []shopCall{{"payments", "/slow?ms=30", 2}, {"payments", "/status/500", 0.1}}},
	{"shop", "search", []string{"west"}, shopGlobal, nil},
	{"shop", "cart", shopClusters, shopLocal, nil},
	{"shop", "catalog", []string{"east", "west"}, shopL7, []shopCall{{"search", "/bytes/20000", 1}}},
	{"shop", "frontend", []string{"east", "west"}, "", []shopCall{{"catalog", "/products", 6}, {"cart", "/cart", 2}, {"checkout", "/orders", 1.5}}},
}

// ledgerPolicy denies the scanner's connections.
const ledgerPolicy = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: ledger, namespace: bank}
spec:
  podSelector: {matchLabels: {app: ledger}}
  ingress:
  - from: [{podSelector: {matchLabels: {app: payments}}}]
    ports: [{port: 8080}]
`

// DemoShop starts three clusters that run a small shop with constant traffic,
// including errors and a policy denial. It calls use, and then removes the
// test-bed. It ignores the options Requests and Samples.
func DemoShop(ctx context.Context, o DemoOptions, use func(*Bed) error) error {
	o.Dir = cmp.Or(o.Dir, DemoDir)
	d := &demo{o: o}
	err := d.step(ctx, "start three clusters of two nodes", func(ctx context.Context) (_ string, err error) {
		d.bed, err = Up(ctx, Options{Dir: o.Dir, Clusters: shopClusters, Nodes: demoNodes, Encryption: o.Encryption, NodeCredentials: o.NodeCredentials, Ephemeral: true})
		return "", err
	})
	if err != nil {
		return err
	}
	if err = d.step(ctx, "start a shop with global Services, a policy and traffic", d.startShop); err == nil {
		err = use(d.bed)
	}
	return errors.Join(err, d.step(context.WithoutCancel(ctx), "take everything down", d.takeDown))
}

func (d *demo) startShop(ctx context.Context) (string, error) {
	addresses := map[string]map[string]netip.Addr{}
	for _, cluster := range shopClusters {
		var err error
		if addresses[cluster], err = d.applyShop(ctx, cluster); err != nil {
			return "", fmt.Errorf("in %s: %w", cluster, err)
		}
	}
	pods := 0
	for i, w := range shopWorkloads {
		g, ctx := errgroup.WithContext(ctx)
		for _, cluster := range w.clusters {
			pods++
			g.Go(func() error {
				_, err := d.bed.RunPod(ctx, w.pod(cluster, nodeName(1+i%demoNodes), addresses[cluster]))
				return err
			})
		}
		if err := g.Wait(); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("%d workloads in %d pods", len(shopWorkloads), pods), nil
}

// applyShop returns the cluster IPs by Service name.
func (d *demo) applyShop(ctx context.Context, cluster string) (map[string]netip.Addr, error) {
	client := d.bed.Client(cluster, nodeName(1))
	defer client.Close()
	addresses := map[string]netip.Addr{}
	for _, w := range shopWorkloads {
		if w.annotations == "" {
			continue
		}
		results, err := client.ApplyServices(ctx, fmt.Appendf(nil, `apiVersion: v1
kind: Service
metadata: {name: %s, namespace: %s, annotations: {%s}}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {app: %[1]s}
  ports: [{port: %[4]d, targetPort: %[5]d}]
`, w.name, w.namespace, w.annotations, shopPort, backendPort))
		if err != nil {
			return nil, err
		}
		if addresses[w.name], err = serviceAddress(results, d.o.IPv6); err != nil {
			return nil, err
		}
	}
	if cluster != "north" {
		return addresses, nil
	}
	_, err := client.ApplyPolicies(ctx, api.PolicyFile{Manifests: []byte(ledgerPolicy), Namespace: "bank"})
	return addresses, err
}

// pod runs the clients as part of its command, so they return with a cluster
// that was killed and started again.
func (w shopWorkload) pod(cluster, node string, services map[string]netip.Addr) PodSpec {
	var script strings.Builder
	for _, c := range w.calls {
		fmt.Fprintf(&script, "clustermesh testbed load --url 'http://%s%s' --rate %g --timeout 900ms --duration 8760h & ",
			netip.AddrPortFrom(services[c.service], shopPort), c.path, c.rate)
	}
	spec := PodSpec{Cluster: cluster, Node: node, Namespace: w.namespace, Name: w.name + "-1", Labels: map[string]string{"app": w.name}}
	if w.annotations == "" {
		script.WriteString("wait")
	} else {
		spec.ReadyPort = backendPort
		fmt.Fprintf(&script, "exec clustermesh testbed serve --name %s/%s --listen :%d", cluster, spec.Name, backendPort)
	}
	spec.Command = []string{"sh", "-c", script.String()}
	return spec
}
