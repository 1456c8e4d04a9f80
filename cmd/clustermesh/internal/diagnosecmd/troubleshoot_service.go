package diagnosecmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s"
	"causeway/lb"
	"causeway/lb/outcome"
	"causeway/observe/api"
	"causeway/observe/diagnose/causes"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
	"causeway/observe/overview"
)

// servicePrefix distinguishes a Service from a peer.
const servicePrefix = "service/"

const (
	// maxRetestNodes and maxRetestBackends bound the test connections that repeat
	// recorded failures.
	maxRetestNodes, maxRetestBackends = 3, 5
	// maxFilterIPs keeps a query within the limit of filter values.
	maxFilterIPs = 800
)

// troubleshootService diagnoses the Service and the ServiceImport that have a name.
func (ts troubleshooter) troubleshootService(cmd *cobra.Command, c *api.Client, of lb.Name, from string, f render.Format) error {
	services, err := c.ForService(of.String()).Services(cmd.Context())
	if err != nil {
		return err
	}
	byName := map[lb.Name]*api.Service{}
	for i := range services {
		byName[services[i].Name] = &services[i]
	}
	named := byName[lb.StoredName(of)]
	imported := byName[lb.DerivedName(of)]
	if named == nil && imported == nil {
		elsewhere, _ := c.ForService(of.Name).Services(cmd.Context()) // They are only suggestions.
		return notFound(of, elsewhere)
	}
	d, err := ts.diagnoseService(cmd, c, cmp.Or(named, imported), from)
	if err != nil {
		return err
	}
	if named != nil && imported != nil {
		if d.Clusterset, err = ts.diagnoseService(cmd, c, imported, from); err != nil {
			return err
		}

		shared := slices.ContainsFunc(named.Declared, func(s lb.Service) bool {
			_, exported := s.Export()
			return s.Global || exported
		})
		for i, step := range d.Steps {
			if step.What == "global" && !shared {
				d.Steps[i].Detail = "no: other clusters use " + imported.ShownName().String()
			}
		}
	}
	d.rename = func(text string) string {
		return lb.ShowImports(text, func(name lb.Name) string {
			return lb.ImportName(cmp.Or(byName[name], &api.Service{}).Declared)
		})
	}
	return ts.conclude(d, f)
}

// notFound suggests the Services that have the name in any namespace.
func notFound(of lb.Name, services []api.Service) error {
	const most = 3
	plain, imported := strings.CutSuffix(of.Name, lb.ImportSuffix)
	advice := "check that its namespace is " + of.Namespace + ", and that a peer's Service is global or exported, within the scopes"
	advice += "; one of type ExternalName is never shared, but one with causeway.io/external-host is"
	if imported {
		advice = "check that it has a ServiceExport in namespace " + of.Namespace + ", within the scopes"
	}
	var similar []string
	for _, s := range services {
		if name := s.ShownName(); strings.TrimSuffix(name.Name, lb.ImportSuffix) == plain && len(similar) < most {
			similar = append(similar, name.String())
		}
	}
	if similar != nil {
		advice += "; the mesh has " + strings.Join(similar, ", ")
	}
	return fmt.Errorf("service %s was not found in any connected cluster: %s", of, advice)
}

// diagnoseService collects the evidence about a Service. Only the first checks are
// required: without the others, fewer causes are named or ruled out.
func (ts troubleshooter) diagnoseService(cmd *cobra.Command, c *api.Client, s *api.Service, from string) (*diagnosis, error) {
	ctx := cmd.Context()
	tries, err := c.TryService(ctx, s.Name)
	if err != nil {
		return nil, err
	}
	e := causes.Evidence{Service: s}
	e.Gateways, _ = c.Gateways(ctx)
	here := "this node"
	if status, err := c.Status(ctx); err == nil {
		e.Status = status
		here = status.Cluster + "/" + status.Node
	}
	e.Probes = probesOf(ctx, c, here, tries)
	d := &diagnosis{
		Service: s.Name.String(), Import: lb.ImportName(s.Declared), Steps: causes.Steps(s, e.Gateways, e.Probes),
	}
	if causes.Unmirrored(s, e.Status) {
		d.Steps = append(d.Steps, ts.findIngresses(cmd, &e))
	}
	if from != "" {
		if e.Client, err = ts.tryFrom(cmd, c, e.Service, nameIn(strings.TrimPrefix(from, "pod/"))); err != nil {
			return nil, err
		}
		d.Steps = append(d.Steps, clientSteps(e.Client)...)
	}
	d.Flows = ts.readRecent(cmd, serviceSelection(e.Service, e.Client))
	e.Now, e.Traffic = ts.Now(), d.Flows.traffic()
	if e.Status != nil {
		e.Probes = append(e.Probes, ts.retest(cmd, c, &e)...)
	}
	d.Report = causes.Find(e)
	if trouble := e.Trouble(); trouble != nil && trouble.Kind == api.EventFailover {
		d.Failover = trouble
	}
	return d, nil
}

// findIngresses adds the Ingresses of an unmirrored Service to the evidence. It uses
// the user's credentials, because agents do not watch Ingresses.
func (ts troubleshooter) findIngresses(cmd *cobra.Command, e *causes.Evidence) causes.Step {
	step := overview.Step{
		What: "slices", OK: true,
		Detail: "they list no remote backend; if another ingress controller reads them, " + causes.MirrorFix,
	}
	if ts.Context != "" {
		kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
		config, err := k8s.RESTConfig(kubeconfig, ts.Context, false)
		if err == nil {
			e.Ingresses, err = k8s.IngressesReadingSlices(cmd.Context(), config, e.Service.Name)
		}
		if err != nil {
			step.Detail += " (Ingresses were not checked: " + err.Error() + ")"
		}
	}
	return causes.Step{Step: step}
}

// probesOf adds the policies' verdict to each connection that got no response.
func probesOf(ctx context.Context, c *api.Client, node string, tries []api.Try) (probes []causes.Probe) {
	for _, t := range tries {
		p := causes.Probe{Try: t, From: node}
		if to, err := netip.ParseAddrPort(t.Address); err == nil && t.Error != "" && !t.Refused() {
			q := api.PolicyQuestion{From: "node/" + node, To: to.Addr().String(), Port: to.Port(), Protocol: "TCP"}
			if responses, err := c.ExplainPolicy(ctx, q); err == nil && len(responses) == 1 {
				p.Policy = &responses[0]
			}
		}
		probes = append(probes, p)
	}
	return probes
}

// retest connects to the backends that clients have failed to reach, from those
// clients' nodes if they are in this cluster and can be queried.
func (ts troubleshooter) retest(cmd *cobra.Command, c *api.Client, e *causes.Evidence) (probes []causes.Probe) {
	var running sync.WaitGroup
	var mu sync.Mutex
	for node, ips := range failedBackends(e) {
		at := c
		if node != e.Status.Node {
			other, err := ts.ClientAt(cmd, e.Status.Cluster, node)
			if err != nil {
				continue
			}
			defer other.Close()
			at = other
		}
		running.Go(func() {
			tries, _ := at.TryBackends(cmd.Context(), e.Service.Name, ips)
			found := probesOf(cmd.Context(), at, e.Status.Cluster+"/"+node, tries)
			mu.Lock()
			defer mu.Unlock()
			probes = append(probes, found...)
		})
	}
	running.Wait()
	slices.SortFunc(probes, func(a, b causes.Probe) int { return strings.Compare(a.From+a.Address, b.From+b.Address) })
	return probes
}

// failedBackends returns, by client node, the IPs of the backends in service that
// have recent failures and were not yet tested from there. The latest come first.
func failedBackends(e *causes.Evidence) map[string][]netip.Addr {
	byNode := map[string][]netip.Addr{}
	items := slices.SortedFunc(slices.Values(e.Traffic.Items), func(a, b flowjoin.Item) int {
		return endOfItem(b).Compare(endOfItem(a))
	})
	for _, item := range items {
		r := endsOf(item)
		failure := r.Failure()
		if item.Connection != nil {
			failure = item.Connection.Failure()
		}
		if failure == "" || failure == outcome.FailureDenied {
			continue
		}
		b := backendAt(e.Service, r.Destination)
		node := e.Status.Node
		if r.Source.Cluster == e.Status.Cluster && r.Source.Node != "" {
			node = r.Source.Node
		}
		if b == nil || b.Quarantined || slices.Contains(byNode[node], b.Address) ||
			len(byNode[node]) == maxRetestBackends || (byNode[node] == nil && len(byNode) == maxRetestNodes) {
			continue
		}
		address := netip.AddrPortFrom(b.Address, b.Number).String()
		if node != e.Status.Node || !slices.ContainsFunc(e.Probes, func(p causes.Probe) bool { return p.Address == address }) {
			byNode[node] = append(byNode[node], b.Address)
		}
	}
	return byNode
}

// backendAt returns the Service's backend at an end, or nil.
func backendAt(s *api.Service, e flow.End) *api.Backend {
	for i := range s.Backends {
		if b := &s.Backends[i]; b.Number == e.Port && (e.Cluster == "" || b.Cluster == e.Cluster || e.Hint != "") &&
			(b.Address == e.IP || (b.Real.IsValid() && b.Real == e.RealIP())) {
			return b
		}
	}
	return nil
}

// serviceSelection selects the traffic to a Service, to its IPs on other ports and
// to its backends, and the DNS queries for its name. Failed DNS traffic without a
// name is included for its known clients.
func serviceSelection(s *api.Service, client *causes.Client) flowSelection {
	// A search domain may follow the cluster's, but never has a second ".svc.".
	shown := s.ShownName()
	imported := lb.ImportName(s.Declared)
	query := `(?i)^` + regexp.QuoteMeta(cmp.Or(imported, s.Name.Name)+"."+s.Name.Namespace) + `\.svc\.`
	named := regexp.MustCompile(query)
	filters := []flow.Filter{{Services: slices.Compact([]string{s.Name.String(), shown.String()})}, {Queries: []string{query}}}
	own := map[netip.Addr]bool{}
	ips := map[string]bool{}
	ports := map[uint16]bool{}
	var clusterIPs []string
	for _, f := range s.Frontends {
		if !f.Outside && !own[f.Address] && slices.ContainsFunc(s.Declared, func(d lb.Service) bool {
			return slices.Contains(d.ClusterIPs, f.Address)
		}) {
			own[f.Address], clusterIPs = true, append(clusterIPs, f.Address.String())
		}
	}
	if clusterIPs != nil {
		filters = append(filters, flow.Filter{Destination: flow.EndFilter{IPs: clusterIPs}})
	}
	for _, b := range s.Backends {
		ips[b.Address.String()] = true
		ports[b.Number] = true
		if b.Real.IsValid() {
			ips[b.Real.String()] = true
		}
	}
	if len(ips) > 0 && len(ips)+len(ports) <= maxFilterIPs {
		filters = append(filters, flow.Filter{
			Destination: flow.EndFilter{IPs: slices.Sorted(maps.Keys(ips)), Ports: slices.Sorted(maps.Keys(ports))},
		})
	}
	isTraffic := func(r *flow.Record) bool {
		switch name, unresolved := r.Unresolved(); {
		case unresolved:
			return name == shown
		case r.DNS != nil && named.MatchString(r.DNS.Query):
			name, _, domain, _ := lb.ParseDNSName(r.DNS.Query)
			return name == shown && !strings.Contains(domain, ".svc.") && !strings.HasPrefix(domain, lb.ClustersetDomain+".")
		case isFromNode(r):
			return false
		case r.Service != nil && (r.Service.Name == s.Name || r.Request == nil || r.Request.Route == ""):
			return r.Service.Name == s.Name // The filter matches by prefix.
		}
		return own[r.Destination.IP] || backendAt(s, r.Destination) != nil
	}
	return flowSelection{
		filters: filters, onlyFailed: []flow.Filter{{Destination: flow.EndFilter{Ports: []uint16{53}}}},
		keep: func(all []flowjoin.Item) func(*flow.Record) bool {
			clients := map[flow.Vertex]bool{}
			for _, item := range all {
				if r := endsOf(item); r.Source.Pod != "" && isTraffic(r) {
					clients[r.Source.Vertex()] = true
				}
			}
			return func(r *flow.Record) bool {
				from := r.Source
				return isTraffic(r) || (r.DNS == nil && r.Destination.Port == 53 && r.Verdict == flow.Dropped &&
					(clients[from.Vertex()] || (client != nil && client.Pod == from.Cluster+"/"+from.Namespace+"/"+from.Pod)))
			}
		},
	}
}

// tryFrom has the agent of a pod's node connect to a Service as the pod does, and
// evaluate the pod's policies.
func (ts troubleshooter) tryFrom(cmd *cobra.Command, c *api.Client, s *api.Service, pod lb.Name) (*causes.Client, error) {
	ctx := cmd.Context()
	status, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	addresses, err := c.Addresses(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(addresses, func(a api.Address) bool {
		return a.Endpoint == pod.String() && a.Cluster == status.Cluster
	})
	if i < 0 {
		return nil, fmt.Errorf("cluster %s has no pod %s in its pod network: run this command in the pod's cluster",
			status.Cluster, pod)
	}
	at := c
	if node := addresses[i].Node; node != status.Node {
		if at, err = ts.ClientAt(cmd, status.Cluster, node); err != nil {
			return nil, fmt.Errorf("the pod's node %s: %w", node, err)
		}
		defer at.Close()
	}
	client := &causes.Client{Pod: status.Cluster + "/" + pod.String()}
	if client.Tries, err = at.TryServiceFrom(ctx, s.Name, pod.String()); err != nil {
		return nil, err
	}
	for _, declared := range s.Declared {
		for _, port := range declared.Ports {
			if declared.Cluster == status.Cluster {
				responses, _ := at.ExplainPolicy(ctx, api.PolicyQuestion{
					From: client.Pod, To: servicePrefix + s.Name.String(), Port: port.Port, Protocol: string(port.Protocol),
					IPv6: len(declared.ClusterIPs) > 0 && declared.ClusterIPs[0].Is6(),
				})
				client.Policy = append(client.Policy, responses...)
			}
		}
	}
	return client, nil
}

func clientSteps(c *causes.Client) (steps []causes.Step) {
	_, pod, _ := strings.Cut(c.Pod, "/")
	for _, t := range c.Tries {
		step := overview.Step{
			What: "from pod", OK: t.Error == "", Detail: fmt.Sprintf("%s connected to %s in %.1f ms", pod, t.Address, t.Took),
		}
		if t.Error != "" {
			step.Detail = fmt.Sprintf("%s cannot reach %s: %s", pod, t.Address, t.Error)
		}
		steps = append(steps, causes.Step{Step: step})
	}
	return steps
}
