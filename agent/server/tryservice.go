package server

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/agent/api"
	"causeway/datapath"
	"causeway/identity"
	"causeway/lb"
)

const (
	// tryTimeout is how long a backend may take to accept a connection. It covers one
	// lost SYN at the longest supported RTT.
	tryTimeout = 2 * time.Second
	// maxTries bounds the connections of one request.
	maxTries = 32
)

// tryService connects to backends of a service, one of each cluster and port.
func (s *Server) tryService(w http.ResponseWriter, r *http.Request) {
	name := lb.Name{Namespace: r.PathValue("namespace"), Name: r.PathValue("name")}
	if pod := r.URL.Query().Get("from"); pod != "" {
		tries, err := s.tryFrom(r.Context(), name, pod)
		api.Answer(w, tries, err)
		return
	}
	type kind struct{ cluster, port string }
	chosen := map[kind]bool{}
	tries := []api.Try{}
	for t := range s.Tables.EachTargetOf(s.read(), name) {
		k := kind{t.Cluster, t.Port.Port}
		if t.Port.Protocol == lb.TCP && !t.Quarantined && !chosen[k] && len(tries) < maxTries {
			chosen[k] = true
			tries = append(tries, api.Try{
				Cluster: t.Cluster, Address: netip.AddrPortFrom(t.Address, t.Number).String(),
			})
		}
	}
	ctx, cancel := context.WithTimeout(r.Context(), tryTimeout)
	defer cancel()
	var all sync.WaitGroup
	for i := range tries {
		all.Go(func() { try(ctx, &tries[i]) })
	}
	all.Wait()
	slices.SortFunc(tries, func(a, b api.Try) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Address, b.Address))
	})
	api.Answer(w, tries, nil)
}

// tryFrom connects to a service as a pod of this node does.
func (s *Server) tryFrom(ctx context.Context, name lb.Name, pod string) ([]api.Try, error) {
	txn := s.read()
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
		if f := row.Object; f.ServicePort.Service == name && f.Protocol == lb.TCP && !f.Outside &&
			len(tries) < maxTries {
			tries = append(tries, api.Try{Address: netip.AddrPortFrom(f.Address, f.Port).String()})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	var all sync.WaitGroup
	for i := range tries {
		all.Go(func() {
			err := datapath.InPod(at.NetNS, func() error { try(ctx, &tries[i]); return nil })
			if err != nil {
				tries[i].Error = err.Error()
			}
		})
	}
	all.Wait()
	slices.SortFunc(tries, func(a, b api.Try) int { return cmp.Compare(a.Address, b.Address) })
	return tries, nil
}

func try(ctx context.Context, t *api.Try) {
	began := time.Now()
	var d net.Dialer
	conn, err := d.DialContext(ctx, "tcp", t.Address)
	t.Took = api.Milliseconds(time.Since(began))
	if err != nil {
		t.Error = err.Error()
		return
	}
	_ = conn.Close()
}
