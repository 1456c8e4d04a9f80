package dnsfeed

import (
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/codec"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/lb/routing"
)

// defaultServers is the number of nodes whose addresses a name server has by default.
const defaultServers = 3

// maxListedNodes limits [globaldns.Host.Nodes] for one Service.
const maxListedNodes = 16

// serviceState is what a document needs to know of a Service.
type serviceState struct {
	ready globaldns.Readiness
	// externalLocal is true if its own load balancer uses only local backends.
	externalLocal bool
	split         globaldns.Split
	shortfall     int
	only          lb.ClusterSelector
	// nodes is the result of backendNodes, if ready is Local.
	nodes []string
}

// backendNodes returns the sorted nodes of a Service's local backends, or nil if
// there are many, or a backend has none.
func backendNodes(t *table.Tables, read statedb.ReadTxn, self string, name lb.Name) (nodes []string) {
	for b := range t.EachBackendFrom(read, self, name) {
		switch i, found := slices.BinarySearch(nodes, b.Node); {
		case found || b.Terminating:
		case b.Node == "" || len(nodes) == maxListedNodes:
			return nil
		default:
			nodes = slices.Insert(nodes, i, b.Node)
		}
	}
	return nodes
}

// readService reads the backends of only a few nodes, so its cost does not grow with
// a healthy Service.
func readService(t *table.Tables, read statedb.ReadTxn, node identity.NodeName, name lb.Name) serviceState {
	self := node.Cluster
	declared := t.ServicesNamed(read, name)
	boundary := table.Boundary(t, read, node, lb.SelectorFor(self, declared))
	hasReady := func(cluster string) bool {
		if !boundary.Admits(cluster) {
			return false
		}
		for b := range t.EachBackendFrom(read, cluster, name) {
			if !b.Terminating && !t.QuarantinedByGossip(read, identity.NodeName{Cluster: cluster, Node: b.Node}) {
				return true
			}
		}
		return false
	}
	local := lb.ServiceView{Declared: declared}.Of(self)
	state := serviceState{ready: globaldns.NotReady, only: boundary.Selector}
	withheld := table.Withheld(t, read, self, declared)
	if local != nil {
		// Invalid annotations are reported with the Service, and leave the default.
		state.split, _ = globaldns.ParseSplit(local.Annotations)
		state.externalLocal = local.ExternalLocal
	}
	switch {
	case local != nil && hasReady(self):
		state.ready, state.nodes = globaldns.Local, backendNodes(t, read, self, name)
	case local != nil && !local.Global:
	case slices.ContainsFunc(declared, func(s lb.Service) bool {
		return s.Cluster != self && s.Shared && hasReady(s.Cluster) &&
			!slices.ContainsFunc(withheld, func(w lb.Withheld) bool { return w.Cluster == s.Cluster })
	}):
		state.ready = globaldns.Remote
	}
	return state
}

// nodes is what documents need to know of the cluster's nodes.
type nodes struct {
	// first has an address of each of the first nodes by name.
	first []netip.Addr
	// at names the node of each address. up has every node, and is false for those that
	// are dead or drained.
	at        map[netip.Addr]string
	up        map[string]bool
	downNames []string
	// busy is the result of Config.BusyPorts.
	busy map[string][]uint16
}

func (n nodes) serves(node string, d *globaldns.Declaration) bool {
	needed := func(port uint16) bool { return slices.Contains(d.Listeners, port) }
	return n.up[node] && !slices.ContainsFunc(n.busy[node], needed)
}

func (n nodes) anyServes(d *globaldns.Declaration) bool {
	for node := range n.up {
		if n.serves(node, d) {
			return true
		}
	}
	return false
}

func readNodes(t *table.Tables, read statedb.ReadTxn, self string, busy map[string][]uint16) nodes {
	all := nodes{at: map[netip.Addr]string{}, up: map[string]bool{}, busy: busy}
	for row := range t.Nodes.Prefix(read, t.Nodes.ByKey(self+"/")) {
		n := &row.Object
		switch {
		case len(all.first) == defaultServers:
		case n.PublicAddress.IsValid():
			all.first = append(all.first, n.PublicAddress)
		default:
			all.first = append(all.first, n.Address)
		}
		all.up[n.Name] = !t.QuarantinedByGossip(read, n.NodeName())
		all.at[n.Address], all.at[n.OtherAddress], all.at[n.PublicAddress] = n.Name, n.Name, n.Name
		if !all.up[n.Name] {
			all.downNames = append(all.downNames, n.Name)
		}
	}
	return all
}

// documentOf adds the state of Services and nodes to a declaration.
func documentOf(
	cluster string, d *globaldns.Declaration, stateOf func(lb.Name) serviceState, n nodes,
) *globaldns.Document {
	doc := &globaldns.Document{Cluster: cluster, ID: d.ID, Created: d.Created, Endpoint: d.Endpoint}
	up := slices.DeleteFunc(slices.Clone(d.Addresses), func(a netip.Addr) bool {
		return n.at[a] != "" && !n.serves(n.at[a], d)
	})
	allDown := (len(up) == 0 && len(d.Addresses) > 0) || (d.OnNodes && !n.anyServes(d))
	doc.NodeAt = map[netip.Addr]string{}
	if !allDown {
		doc.Addresses = up
	}
	for _, a := range doc.Addresses {
		if node := n.at[a]; node != "" {
			doc.NodeAt[a] = node
		}
	}
	for _, declared := range d.Hosts {
		h := globaldns.Host{Name: declared.Name, Split: d.Split}
		for _, name := range declared.Services {
			s := stateOf(name)
			h.Only = h.Only.And(s.only)
			if s.ready == globaldns.Remote && s.externalLocal && d.Kind == routing.KindService {
				s.ready = globaldns.NotReady
			}
			h.Shortfall = max(h.Shortfall, s.shortfall)
			h.Ready = h.Ready.And(s.ready)
			if h.Split.IsZero() {
				h.Split = s.split
			}
			if s.nodes != nil {
				h.Nodes = append(h.Nodes, s.nodes)
			} else if s.ready != globaldns.NotReady {
				h.Unlisted = true
			}
		}
		if declared.Unserved {
			h.Ready = h.Ready.And(globaldns.NotReady)
		}
		if allDown {
			h.Ready = globaldns.NotReady
		}
		doc.Hosts = append(doc.Hosts, h)
	}
	return doc
}

// encodeDocument omits the lists of nodes if the document is too large with them.
func encodeDocument(d *globaldns.Document) []byte {
	if value := d.Encode(); len(value) <= codec.MaxValue {
		return value
	}
	d.NodeAt = nil
	for i := range d.Hosts {
		d.Hosts[i].Nodes = nil
		d.Hosts[i].Unlisted = false
	}
	return d.Encode()
}

// serverDocument returns the document of the cluster's name server, or nil if its
// address is unknown. d may be nil. Dead nodes stay in it, because it must agree
// with the glue records in the parent zone.
func serverDocument(cfg *Config, d *globaldns.Declaration, n nodes) *globaldns.Document {
	doc := &globaldns.Document{Cluster: cfg.Cluster, ID: globaldns.NameServerID}
	switch {
	case len(cfg.Addresses) > 0:
		doc.Addresses = cfg.Addresses
	case d != nil:
		doc.Endpoint = d.Endpoint
	case cfg.OnNodes:
		doc.Addresses = n.first
	}
	if doc.Empty() {
		return nil
	}
	for _, zone := range cfg.Zones {
		doc.Hosts = append(doc.Hosts, globaldns.Host{Name: zone})
	}
	return doc
}
