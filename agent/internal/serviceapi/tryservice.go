package serviceapi

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/cilium/statedb"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
)

const (
	// tryTimeout is how long a backend may take to accept a connection. It covers one
	// lost SYN at the longest supported RTT.
	tryTimeout = 2 * time.Second
	// maxTries bounds the connections of one request.
	maxTries = 32
	// maxLostTries bounds those to unreachable nodes.
	maxLostTries = 5
	// explainTimeout bounds the search for the cause of a timeout.
	explainTimeout = 5 * time.Second
)

// tryService connects to backends of a service, one of each cluster and port.
func (s *API) tryService(w http.ResponseWriter, r *http.Request) {
	name := lb.Name{Namespace: r.PathValue("namespace"), Name: r.PathValue("name")}
	if pod := r.URL.Query().Get("from"); pod != "" {
		tries, err := s.tryFrom(r.Context(), name, pod)
		api.Answer(w, tries, err)
		return
	}
	var tries []api.Try
	if ips := r.URL.Query()["backend"]; len(ips) > 0 {
		tries = s.findBackends(name, ips)
	} else {
		tries = s.chooseBackends(name)
	}
	tries = slices.DeleteFunc(tries, lacksSource)
	ctx, cancel := context.WithTimeout(r.Context(), tryTimeout)
	defer cancel()
	var all sync.WaitGroup
	for i := range tries {
		all.Go(func() {
			t := &tries[i]
			err := try(ctx, t)
			if err == nil || t.Refused() {
				return
			}

			ctx, cancel := context.WithTimeout(r.Context(), explainTimeout)
			defer cancel()
			node := identity.NodeName{Cluster: t.Cluster, Node: t.Node}
			t.Code, t.Cause = s.Paths.ExplainTimeout(ctx, node)
		})
	}
	all.Wait()
	s.rejectStrangers(name, tries)
	s.measurePaths(r.Context(), tries)
	slices.SortFunc(tries, func(a, b api.Try) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Address, b.Address))
	})
	api.Answer(w, tries, nil)
}

// lacksSource reports whether this node has only a link-local address for an IPv6
// backend. No reply could return, which says nothing about the backend.
func lacksSource(t api.Try) bool {
	conn, err := net.Dial("udp6", t.Address) // It sends nothing.
	if err != nil {
		return false
	}
	defer conn.Close()
	source, ok := conn.LocalAddr().(*net.UDPAddr)
	return ok && source.IP.IsLinkLocalUnicast()
}

// measurePaths measures the path MTU to the nodes of the backends that responded.
// A handshake has only small packets, so it passes a black hole.
func (s *API) measurePaths(ctx context.Context, tries []api.Try) {
	ctx, cancel := context.WithTimeout(ctx, explainTimeout)
	defer cancel()
	byNode := map[identity.NodeName][]*api.Try{}
	for i, t := range tries {
		if node := (identity.NodeName{Cluster: t.Cluster, Node: t.Node}); t.Error == "" || t.Refused() {
			byNode[node] = append(byNode[node], &tries[i])
		}
	}
	var all sync.WaitGroup
	for node, same := range byNode {
		all.Go(func() {
			mtu, path := s.Paths.MeasureMTU(ctx, node)
			for _, t := range same {
				t.MTU = mtu
				t.PathMTU = path
			}
		})
	}
	all.Wait()
}

// findBackends returns the service's TCP backends that have one of the IPs. Other
// addresses are never dialed.
func (s *API) findBackends(name lb.Name, ips []string) []api.Try {
	tries := []api.Try{}
	for t := range s.targetsOf(s.Tables.DB.ReadTxn(), name) {
		if t.Port.Protocol != l4.TCP || t.Terminating || !slices.Contains(ips, t.Address.String()) {
			continue
		}
		try := api.Try{Cluster: t.Cluster, Node: t.Node, Address: netip.AddrPortFrom(t.Address, t.Number).String()}
		if len(tries) < maxTries && !slices.Contains(tries, try) {
			tries = append(tries, try)
		}
	}
	return tries
}

// chooseBackends returns a backend in service for each cluster and port. It adds one
// on each of a few nodes that only this node cannot reach, which failover would hide.
func (s *API) chooseBackends(name lb.Name) []api.Try {
	type kind struct{ cluster, port string }
	chosen := map[kind]bool{}
	lost := map[identity.NodeName]bool{}
	txn := s.Tables.DB.ReadTxn()
	tries := []api.Try{}
	for t := range s.targetsOf(txn, name) {
		k := kind{t.Cluster, t.Port.Port}
		node := identity.NodeName{Cluster: t.Cluster, Node: t.Node}
		switch {
		case t.Port.Protocol != l4.TCP || len(tries) == maxTries:
			continue
		case !t.Quarantined && !chosen[k]:
			chosen[k] = true
		case t.NodeDown && !t.Terminating && !lost[node] && len(lost) < maxLostTries && s.lostHere(txn, node):
			lost[node] = true
		default:
			continue
		}
		tries = append(tries, api.Try{
			Cluster: t.Cluster, Node: t.Node, Address: netip.AddrPortFrom(t.Address, t.Number).String(),
		})
	}
	return tries
}

// lostHere reports whether only this node's own probes keep a node out of service.
func (s *API) lostHere(txn statedb.ReadTxn, node identity.NodeName) bool {
	row, _, ok := s.Tables.Liveness.Get(txn, s.Tables.Liveness.ByKey(node.String()))
	return ok && row.Object.Probe == identity.ProbeUnreachable && !row.Object.QuarantinedByGossip()
}

// tryFrom connects to a service as a pod of this node does.
func (s *API) tryFrom(ctx context.Context, name lb.Name, pod string) ([]api.Try, error) {
	txn := s.Tables.DB.ReadTxn()
	var at *identity.Endpoint
	for row := range s.Tables.Endpoints.All(txn) {
		if row.Object.ID() == pod {
			at = &row.Object
		}
	}
	if at == nil {
		return nil, api.Missing("pod %s not found on node %s", pod, s.Node.Name)
	}
	tries := []api.Try{}
	for row := range s.Tables.Frontends.All(txn) {
		if f := row.Object; f.ServicePort.Service == name && f.Protocol == l4.TCP && !f.Outside && !f.Redirect &&
			len(tries) < maxTries {
			tries = append(tries, api.Try{Address: netip.AddrPortFrom(f.Address, f.Port).String()})
		}
	}
	if len(tries) == 0 {
		addresses := s.delegatedAddresses(txn, name)
		for _, a := range addresses[:min(len(addresses), maxTries)] {
			tries = append(tries, api.Try{Address: a.String()})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	var all sync.WaitGroup
	for i := range tries {
		all.Go(func() {
			err := datapath.InPod(at.NetNS, func() error { _ = try(ctx, &tries[i]); return nil })
			if err != nil {
				tries[i].Error = err.Error()
			}
		})
	}
	all.Wait()
	slices.SortFunc(tries, func(a, b api.Try) int { return cmp.Compare(a.Address, b.Address) })
	return tries, nil
}

func try(ctx context.Context, t *api.Try) error {
	began := time.Now()
	var d net.Dialer
	conn, err := d.DialContext(ctx, "tcp", t.Address)
	t.Took = api.Milliseconds(time.Since(began))
	if errors.Is(err, syscall.ECONNREFUSED) {
		t.Code = api.CodeRefused
	}
	if err != nil {
		t.Error = err.Error()
		return err
	}
	_ = conn.Close()
	return nil
}
