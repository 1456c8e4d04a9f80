package flows

import (
	"net/netip"
	"time"

	"github.com/cilium/statedb"

	"causeway/lb"
	"causeway/observe/flow"
)

// clusterIPsLifetime limits how often the index is rebuilt while Services change.
const clusterIPsLifetime = time.Second

// clusterIPs names the Services that kube-proxy balances in chained mode. They have
// no frontends, so the datapath takes their IPs for external hosts.
type clusterIPs struct {
	byIP     map[netip.Addr]clusterIP
	revision statedb.Revision
	at       time.Time
}

type clusterIP struct {
	name lb.Name
	who  *flow.Who
}

// complete sets the Service and the destination of a record that ends at such an IP.
func (c *clusterIPs) complete(ns *names, r *flow.Record) {
	if r.Direction != flow.Egress || r.Service != nil || r.Destination.Cluster != "" {
		return
	}
	c.refresh(ns.directory)
	if found, ok := c.byIP[r.Destination.IP]; ok {
		r.Destination = flow.End{IP: r.Destination.IP, Port: r.Destination.Port, Who: found.who}
		r.Service = ns.service(found.name, netip.AddrPortFrom(r.Destination.IP, r.Destination.Port)).service
	}
}

func (c *clusterIPs) refresh(d *directory) {
	services := d.tables.Services
	revision := services.Revision(d.read)
	if revision == c.revision || d.now.Sub(c.at).Abs() < clusterIPsLifetime {
		return
	}
	byIP := make(map[netip.Addr]clusterIP, len(c.byIP))
	for row := range services.All(d.read) {
		s := &row.Object
		if s.Cluster != d.cluster {
			continue
		}
		for _, ip := range s.ClusterIPs {
			byIP[ip] = c.byIP[ip]
			if byIP[ip].name != s.Name {
				byIP[ip] = clusterIP{s.Name, &flow.Who{
					Cluster: d.cluster, Namespace: s.Name.Namespace,
					Workload: s.Name.Name + ".svc", WorkloadKind: flow.ClusterIPKind,
				}}
			}
		}
	}
	c.byIP = byIP
	c.revision = revision
	c.at = d.now
}
