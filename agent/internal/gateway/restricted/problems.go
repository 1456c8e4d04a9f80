package restricted

import (
	"maps"
	"slices"

	"causeway/internal/phrase"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/lb/routing"
)

// maxNamed is the number of ports that status names for one cause.
const maxNamed = 5

func (k *Watcher) snapshot() (frontends []lb.Frontend, rulesErr, resetErr error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Collect(maps.Values(k.frontends)), k.rulesErr, k.resetErr
}

func portOf(f lb.Frontend) routing.ServicePort {
	return routing.ServicePort{Service: f.ServicePort.Service, Port: f.ServicePort.Port}
}

// Closed describes the ports that reject all connections or requests, each with its cause.
func (k *Watcher) Closed() (problems problem.List) {
	frontends, _, _ := k.snapshot()
	causes := map[routing.ServicePort]string{}
	outage := k.cfg.ProxyOutage()
	for _, f := range frontends {
		if f.Closed != "" {
			causes[portOf(f)] = f.Closed
		} else if outage != "" {
			causes[portOf(f)] = "the L7 proxy, which enforces its access control, does not serve: " + outage
		}
	}
	if len(frontends) == 0 {
		return nil
	}
	sources := map[routing.ServicePort][]string{}
	for r := range k.cfg.Tables.GatewayRoutes.Objects(k.cfg.Tables.DB.ReadTxn()) {
		for _, port := range r.RestrictedPorts() {
			sources[port] = append(sources[port], r.ID.String())
			if why := r.ClosedBecause(); why != "" && causes[port] == "" {
				causes[port] = "its access control is invalid: " + why
			}
		}
	}
	for port, cause := range causes {
		if ids := sources[port]; len(ids) > 0 {
			cause += " (restricted by " + some(ids) + ")"
		}
		problems = append(problems, problem.New(problem.L7Proxy,
			"service %s port %s is closed, because %s", port.Service, port.Port, cause).
			About(problem.Service, port.Service))
	}
	problems = problems.Sorted()
	if len(problems) > maxNamed {
		problems = append(problems[:maxNamed], problem.New(problem.L7Proxy,
			"%d more service ports are closed", len(problems)-maxNamed))
	}
	return problems
}

// Bypasses describes the ways past access controls that this node knows of and
// cannot close.
func (k *Watcher) Bypasses() (problems problem.List) {
	frontends, rulesErr, resetErr := k.snapshot()
	if names := k.unexposedServices(); len(names) > 0 && rulesErr != nil {
		problems = append(problems, problem.New(problem.Policy,
			"kube-proxy may serve the excluded addresses of %s: %v", some(names), rulesErr))
	}
	if len(frontends) == 0 {
		return problems
	}
	read := k.cfg.Tables.DB.ReadTxn()
	var all, withNodePort []string
	for _, f := range frontends {
		all = append(all, portOf(f).String())
		if k.cfg.Cilium && k.isNodePort(read, f) {
			withNodePort = append(withNodePort, portOf(f).String())
		}
	}
	report := func(ports []string, how string) {
		problems = append(problems, problem.New(problem.Policy,
			"the access control of %s is not enforced %s", some(ports), how))
	}
	if len(withNodePort) > 0 {
		report(withNodePort, "at the node ports that Cilium serves: use type ClusterIP, or set "+
			"allocateLoadBalancerNodePorts to false and remove the node ports")
	}
	if rulesErr != nil {
		report(all, "where kube-proxy serves it: "+rulesErr.Error())
	}
	if resetErr != nil {
		report(all, "for the connections that were open before it: "+resetErr.Error())
	}
	return problems
}

func (k *Watcher) unexposedServices() (names []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for name := range k.unexposed {
		names = append(names, name.String())
	}
	return names
}

// some lists the first few of the distinct names.
func some(names []string) string {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	return phrase.Some(names, maxNamed)
}
