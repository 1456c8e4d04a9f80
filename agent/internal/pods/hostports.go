package pods

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/k8s/watch"
	"causeway/lb"
)

// hostPorts serves the host ports of this node's pods. Each pod that has any
// gets a service that exists only in this node's tables. It has no cluster IP,
// the host ports as node ports, and the pod as its backend, so the node port
// logic does the rest.
type hostPorts struct {
	tables    *table.Tables
	source    kubernetes
	cluster   string
	clusterID uint8
	node      string
	// chained is true if another CNI plugin connects the pods and serves their
	// host ports to all clients.
	chained bool
	// current holds the slice of each existing service.
	current map[lb.Name]lb.Slice
	// served holds the pods of those services.
	served []watch.RunningPod
	// complete is closed when the tables have the host ports of all pods that
	// existed at startup.
	complete chan struct{}
}

func newHostPorts(tables *table.Tables, source kubernetes, node identity.Node) *hostPorts {
	return &hostPorts{
		tables: tables, source: source, cluster: node.Cluster, clusterID: uint8(node.ClusterID), node: node.Name,
		complete: make(chan struct{}),
	}
}

// hostPortService returns the name of a pod's service.
func hostPortService(p watch.RunningPod) lb.Name {
	return lb.Name{Namespace: p.Namespace, Name: lb.HostPortsPrefix + p.Name}
}

// Run reconciles host ports with the running pods until ctx is done.
func (h *hostPorts) Run(ctx context.Context) error {
	listed := h.source.PodsListed()
	all := false
	for {
		running, changed := h.source.HostPortPods()
		unmirrored, endpointsChanged := h.unmirrored(running)
		if err := h.reconcile(append(running, unmirrored...)); err != nil {
			return fmt.Errorf("pod host ports: %w", err)
		}
		if all {
			close(h.complete)
			all = false
			listed = nil
		}
		select {
		case <-changed:
		case <-endpointsChanged:
		case <-listed:
			all = true
		case <-ctx.Done():
			return nil
		}
	}
}

// unmirrored returns the static pods that keep their host ports while the kubelet
// recreates their mirror pods. The channel is closed when one may have stopped.
func (h *hostPorts) unmirrored(running []watch.RunningPod) (pods []watch.RunningPod, changed <-chan struct{}) {
	endpoints := h.tables.Endpoints
	read := h.tables.DB.ReadTxn()
	for _, pod := range h.served {
		replaces := func(p watch.RunningPod) bool {
			return p.Namespace == pod.Namespace && p.Name == pod.Name && len(p.Addresses) > 0
		}
		if !pod.Static() || slices.ContainsFunc(running, replaces) {
			continue
		}
		row, _, connected := endpoints.Get(read, endpoints.ByKey(pod.Namespace+"/"+pod.Name))
		if connected && pod.HasUID(row.Object.UID) && slices.Contains(pod.Addresses, row.Object.Address) {
			pods = append(pods, pod)
		}
	}

	if len(pods) > 0 {
		_, changed = endpoints.AllWatch(read)
	}
	return pods, changed
}

func (h *hostPorts) reconcile(running []watch.RunningPod) error {
	running = slices.DeleteFunc(running, func(p watch.RunningPod) bool { return h.chained || len(p.HostPorts) == 0 })
	if len(running) == 0 && len(h.current) == 0 {
		return nil // as on most nodes
	}
	t := h.tables
	txn := t.DB.WriteTxn(t.Services, t.Backends, t.Stale)
	defer txn.Abort()
	gone := maps.Clone(h.current)
	now := map[lb.Name]lb.Slice{}
	for _, p := range running {
		service, slice := h.rows(p)
		delete(gone, service.Name)
		now[service.Name] = slice
		if _, err := table.Put(txn, t.Services, service, table.Equal); err != nil {
			return err
		}
		if err := table.PutSlice(txn, t, slice); err != nil {
			return err
		}
	}
	for name, slice := range gone {
		if err := table.DropSlice(txn, t, slice); err != nil {
			return err
		}
		if err := table.Remove(txn, t.Services, h.cluster+"/"+name.String()); err != nil {
			return err
		}
	}
	txn.Commit()
	h.current = now
	h.served = running
	return nil
}

// rows returns the service of a pod, and its only slice.
func (h *hostPorts) rows(p watch.RunningPod) (lb.Service, lb.Slice) {
	service := lb.Service{
		Cluster: h.cluster, ClusterID: h.clusterID, Name: hostPortService(p), Affinity: lb.AffinityNone,
		ExternalLocal: true,
	}
	slice := lb.Slice{Cluster: h.cluster, ClusterID: h.clusterID, Service: service.Name, Slice: h.node, Node: h.node}
	for _, port := range p.HostPorts {
		name := fmt.Sprintf("%d-%s", port.Port, port.Protocol)
		if port.Address.IsValid() { // another port may have the same number at another address
			name += "-" + port.Address.String()
		}
		service.Ports = append(service.Ports, lb.ServicePort{
			Name: name, Protocol: port.Protocol, Port: port.Port, TargetPort: port.Target, NodePort: port.Port,
			NodeAddress: hostAddress(p, port),
		})
		slice.Ports = append(slice.Ports, lb.BackendPort{Name: name, Protocol: port.Protocol, Port: port.Target})
	}
	for _, a := range p.Addresses {
		slice.Backends = append(slice.Backends, lb.SliceBackend{Address: a, Endpoint: p.Namespace + "/" + p.Name})
	}
	return service, slice
}

// hostAddress returns the lb.ServicePort.NodeAddress of a host port. Without a
// hostIP, the port is open only in the IP families that the pod has, or may get.
func hostAddress(p watch.RunningPod, port watch.HostPort) netip.Addr {
	switch {
	case port.Address.IsValid(), len(p.Addresses) == 0:
		return port.Address
	case !slices.ContainsFunc(p.Addresses, netip.Addr.Is6):
		return netip.IPv4Unspecified()
	case !slices.ContainsFunc(p.Addresses, netip.Addr.Is4):
		return netip.IPv6Unspecified()
	}
	return netip.Addr{}
}
