package connectivity

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"causeway/observe/diagnose/connectivity/probe"
)

// Prefixes of Services' names, which end with the cluster of their backends.
const (
	l4Prefix       = "l4-"
	l7Prefix       = "l7-"
	headlessPrefix = "headless-"
	exportPrefix   = "export-"
)

// l7Suffix follows mergedName for the Service with lb-l7.
const l7Suffix = "-l7"

// mergedName names the Service with backends in two clusters. One for all
// clusters would fail on every path if any cluster were unreachable.
func (r *run) mergedName(a, b *site) string {
	i := slices.Index(r.sites, a)
	j := slices.Index(r.sites, b)
	return fmt.Sprintf("both-%d-%d", min(i, j), max(i, j))
}

// plan gives a cluster global Services for each cluster's pods, so that a request
// has no local backend to fall back to, and one that it shares with each peer.
func (r *run) plan(s *site) Plan {
	p := Plan{Namespace: r.Namespace, Cluster: s.name, Keep: r.Keep, Isolated: s.status.PolicyMode.Closed()}
	for _, of := range r.sites {
		if of != s {
			p.Peers = append(p.Peers, of.name)
			p.Services = append(p.Services, Service{Name: r.mergedName(s, of), Of: s.name, Global: true})
		}
		// kube-proxy translates only a Service that has local backends.
		if of != s && !slices.Contains(r.Skip, ServiceL7) {
			p.Services = append(p.Services, Service{Name: r.mergedName(s, of) + l7Suffix, Of: s.name, Global: true, L7: true})
		}
		p.Services = append(p.Services,
			Service{Name: l4Prefix + of.name, Of: of.name, Global: true},
			Service{Name: headlessPrefix + of.name, Of: of.name, Global: true, Headless: true})
		if !slices.Contains(r.Skip, ServiceL7) { // it starts the proxy on every node
			p.Services = append(p.Services, Service{Name: l7Prefix + of.name, Of: of.name, Global: true, L7: true})
		}
	}
	if !slices.Contains(r.Skip, DNSClusterset) {
		p.Services = append(p.Services, Service{Name: exportPrefix + s.name, Of: s.name, Headless: true, Exported: true})
	}
	return p
}

// pathsOf returns a pair's paths, and reports the IP families that have none.
func (r *run) pathsOf(p pair) (paths []*path) {
	both := p.families()
	for _, f := range []Family{IPv4, IPv6} {
		if slices.Contains(both, f) {
			paths = append(paths, &path{pair: p, family: f})
			continue
		}
		without := p.from
		if f.pick(without.pod(0).IPs).IsValid() {
			without = p.to
		}
		result := Result{Check: PodToPod, From: p.from.name, To: p.to.name, Family: f, Status: Skipped}
		result.Detail = fmt.Sprintf("pods in %s have no %s address, so no check uses %[2]s", without.name, f)
		if len(both) == 0 {
			result.Status = Failed
			result.Fix = "the clusters need an IP family in common"
		}
		r.add(result)
	}
	return paths
}

// target returns the address at which the path's clients reach a remote pod.
func (p *path) target(pod int) netip.Addr { return p.family.pick(p.from.remote[p.to.pod(pod).Name]) }

// source returns the address that remote pods see for a client.
func (p *path) source(pod int) netip.Addr { return p.family.pick(p.to.remote[p.from.pod(pod).Name]) }

// addressing says whether the path's clients dial status.podIP.
func (p *path) addressing() string {
	for i, pod := range p.to.Pods {
		if own := p.family.pick(pod.IPs); p.target(i) != own {
			return fmt.Sprintf("by alias IP (%s for %s); software that advertises its pod IP needs real IPs: "+
				"see docs/use/cni.md#real-ips", p.target(i), own)
		}
	}
	return "by pod IP"
}

func (r *run) servers(sites ...*site) (names []string) {
	for _, s := range sites {
		for _, pod := range s.Pods {
			names = append(names, r.Namespace+"/"+pod.Name)
		}
	}
	return names
}

// between adds a probe from one pod to one remote pod.
func (r *run) between(t *trial, kind probe.Kind, from, to int, port uint16) {
	t.probe(from, probe.Probe{Kind: kind, Address: netip.AddrPortFrom(t.target(to), port), Servers: r.servers(t.to)[to : to+1], Source: t.source(from)})
}

// allPairs adds probes from each pod to each remote pod.
func (r *run) allPairs(t *trial, port uint16, kinds ...probe.Kind) {
	for _, kind := range kinds {
		for from := range 2 {
			for to := range 2 {
				r.between(t, kind, from, to, port)
			}
		}
	}
}

func (r *run) checkPods(ctx context.Context, paths []*path) error {
	var trials []*trial
	for _, p := range paths {
		t := r.begin(p, PodToPod, "TCP and UDP between 4 pairs of pods")
		for i, pod := range p.to.Pods {
			if !p.target(i).IsValid() {
				t.fail(fmt.Sprintf("%s has not learned the address of %s on %s", p.from.name, pod.Name, pod.Node), notLearned)
			}
		}
		if t.Status == "" {
			t.Detail += ", " + p.addressing()
		}
		r.allPairs(t, probe.Port, probe.TCP, probe.UDP)
		trials = append(trials, t)
	}
	if err := r.attempt(ctx, trials); err != nil {
		return err
	}
	for _, t := range trials {
		t.broken = t.Status == Failed
	}
	r.conclude(trials)
	return nil
}

func (r *run) checkFeatures(ctx context.Context, paths []*path) error {
	if err := r.findClusterset(ctx); err != nil {
		return err
	}
	// The agents have seen the Services by now, and say if they cannot do L7.
	if err := r.identify(ctx); err != nil {
		return err
	}
	var trials []*trial
	for _, p := range paths {
		trials = append(trials, r.mtu(p), r.serviceL4(p), r.serviceL7(p), r.dns(p), r.dnsHeadless(p), r.dnsClusterset(p))
	}
	if err := r.attempt(ctx, trials); err != nil {
		return err
	}
	blameDNS(trials)
	for _, t := range trials {
		if t.Check == MTU && t.Status == "" {
			t.Detail = fmt.Sprintf("a TCP upload, and UDP in packets of %d bytes", t.steps[0].result.MTU)
			if peer, _ := t.peer(); peer.Out.MTU > 0 {
				t.Detail += fmt.Sprintf("; the path MTU is %d", peer.Out.MTU)
			}
		}
	}
	r.conclude(trials)
	return nil
}

func (r *run) mtu(p *path) *trial {
	t := r.begin(p, MTU, "")
	r.allPairs(t, probe.Port, probe.LargeUDP, probe.LargeTCP)
	return t
}

// clusterIP returns a Service's address in the clients' cluster. It skips the
// trial if either cluster has none in its IP family.
func (t *trial) clusterIP(service string) netip.AddrPort {
	for _, s := range []*site{t.from, t.to} {
		if !t.family.pick(s.ClusterIPs[service]).IsValid() {
			t.skip(fmt.Sprintf("Services in %s have no %s address", s.name, t.family))
		}
	}
	return netip.AddrPortFrom(t.family.pick(t.from.ClusterIPs[service]), probe.Port)
}

func (r *run) serviceL4(p *path) *trial {
	t := r.begin(p, ServiceL4, "TCP and UDP reach both remote backends, also beside local ones")
	for _, kind := range []probe.Kind{probe.TCP, probe.UDP} {
		t.fromBoth(probe.Probe{Kind: kind, Address: t.clusterIP(l4Prefix + p.to.name), Servers: r.servers(p.to)})
	}
	t.fromBoth(probe.Probe{Kind: probe.TCP, Address: t.clusterIP(r.mergedName(p.from, p.to)), Servers: r.servers(p.from, p.to)})
	return t
}

func (r *run) serviceL7(p *path) *trial {
	t := r.begin(p, ServiceL7, "requests on one connection reach both remote backends, also beside local ones")
	t.fromBoth(probe.Probe{Kind: probe.L7, Address: t.clusterIP(l7Prefix + p.to.name), Servers: r.servers(p.to)})

	merged := t.clusterIP(r.mergedName(p.from, p.to) + l7Suffix)
	t.fromBoth(probe.Probe{Kind: probe.L7, Address: merged, Servers: r.servers(p.from, p.to)})
	return t
}

// localName leaves the cluster domain to the pod's search list.
func (r *run) localName(service string) string { return service + "." + r.Namespace + ".svc" }

func (r *run) dns(p *path) *trial {
	t := r.begin(p, DNS, "a global Service's name resolves to its cluster IP")
	service := l4Prefix + p.to.name
	t.fromBoth(probe.Probe{Kind: probe.Lookup, Name: r.localName(service), Addresses: []netip.Addr{t.clusterIP(service).Addr()}})
	return t
}

func (r *run) dnsHeadless(p *path) *trial {
	t := r.begin(p, DNSHeadless, "a headless global Service resolves to the remote pods")
	t.clusterIP(l4Prefix + p.to.name) // a headless Service has the same families
	t.fromBoth(probe.Probe{Kind: probe.Lookup, Name: r.localName(headlessPrefix + p.to.name), Addresses: []netip.Addr{p.target(0), p.target(1)}})
	return t
}

func (r *run) dnsClusterset(p *path) *trial {
	t := r.begin(p, DNSClusterset, "an exported Service and its pods resolve in clusterset.local")
	t.clusterIP(l4Prefix + p.to.name)
	for _, s := range []*site{p.from, p.to} {
		if !s.MCS {
			t.skip(s.name + " has no ServiceExport CRD")
		}
	}
	if p.from.clusterset != "" && !p.from.ClustersetDNS {
		t.skip(fmt.Sprintf("DNS in %s does not serve clusterset.local (%s): see docs/use/share.md#serviceexports", p.from.name, p.from.clusterset))
	}
	name := fmt.Sprintf("%s%s.%s.svc.clusterset.local.", exportPrefix, p.to.name, r.Namespace)
	t.fromBoth(probe.Probe{Kind: probe.Lookup, Name: name, Addresses: []netip.Addr{p.target(0), p.target(1)}})
	for i, pod := range p.to.Pods {
		t.probe(i, probe.Probe{Kind: probe.Lookup, Name: pod.Name + "." + p.to.name + "." + name, Addresses: []netip.Addr{p.target(i)}})
	}
	return t
}

// findClusterset asks each cluster's DNS for the record that every server of
// clusterset.local must have.
func (r *run) findClusterset(ctx context.Context) error {
	if slices.Contains(r.Skip, DNSClusterset) {
		return nil
	}
	var trials []*trial
	for _, s := range r.sites {
		t := &trial{path: &path{from: s}}
		t.probe(0, probe.Probe{Kind: probe.Zone, Name: "dns-version.clusterset.local."})
		trials = append(trials, t)
	}
	err := r.execute(ctx, r.RetryTimeout/10, trials)
	for _, t := range trials {
		// A DNS server that fails says nothing about its zones, so the check runs.
		if result := t.steps[0].result; !result.Inconclusive {
			t.from.clusterset = result.Error
		}
	}
	return err
}
