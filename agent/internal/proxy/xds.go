package proxy

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity/pki"
	"causeway/lb/l7/xds"
)

// xdsBatchInterval is the minimum time between pushes to clients. A rolling
// update changes many rows at once.
const xdsBatchInterval = 100 * time.Millisecond

// XDS serves L7 load balancing configuration to Envoy and gRPC clients.
type XDS struct {
	Tables    *table.Tables
	Cluster   string
	Authority func(context.Context) (*pki.Authority, error)
	// Sign replaces Authority on a node without the CA key.
	Sign  pki.Signer
	Hosts []string // SANs of the server certificate
	Now   func() time.Time
}

// XDSHosts returns the server certificate's SANs for a node IP and listen
// address.
func XDSHosts(node netip.Addr, listen string) []string {
	hosts := []string{node.String()}
	if at, err := netip.ParseAddrPort(listen); err == nil && !at.Addr().IsUnspecified() && at.Addr() != node {
		hosts = append(hosts, at.Addr().String())
	}
	return hosts
}

// Run serves clients at the listener until ctx is done.
func (x *XDS) Run(ctx context.Context, listener net.Listener) error {
	server := xds.NewServer()
	failed := make(chan error, 1)
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		failed <- x.syncResources(ctx, server)
	}()
	// Peers are not allowed as clients, because they may see only exported state.
	mtls := &pki.ServerTLS{
		Authority: x.Authority, Sign: x.Sign, User: "xds", Hosts: x.Hosts,
		Clients: []string{pki.UserXDS, pki.UserAgent}, Now: x.Now,
	}
	err := server.Serve(ctx, listener, &tls.Config{MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			return mtls.Config(hello.Context())
		}})
	cancel()
	if err != nil {
		return fmt.Errorf("serving xDS: %w", err)
	}
	return <-failed
}

// syncResources keeps the server's resources in sync with the tables until ctx
// is done.
func (x *XDS) syncResources(ctx context.Context, server *xds.Server) error {
	distances := xds.Distances{}
	for {
		rows, changed := x.rows()
		distances.Update(rows.RTT)
		rows.Distances = distances
		if err := server.Set(xds.Resources(rows)); err != nil {
			return fmt.Errorf("xDS: %w", err)
		}
		// Batch changes that arrive close together.
		if _, err := changed.Wait(ctx, xdsBatchInterval); err != nil {
			return nil // ctx is done
		}
	}
}

// rows returns the inputs of the xDS resources, and a watch set for their changes.
func (x *XDS) rows() (rows xds.Rows, changed *statedb.WatchSet) {
	t := x.Tables
	txn := t.DB.ReadTxn()
	routes, c1 := t.Routes.AllWatch(txn)
	_, c2 := t.Targets.AllWatch(txn)
	reaches, c3 := t.Reaches.AllWatch(txn)
	rows = xds.Rows{Self: x.Cluster, RTT: map[string]time.Duration{}}
	for row := range routes {
		if row.Object.Restricted {
			continue // An xDS client would connect to the backends directly.
		}
		rows.Routes = append(rows.Routes, row.Object)
		for target := range t.EachTargetOf(txn, row.Object.Port.Service) {
			if target.Port == row.Object.Port {
				rows.Targets = append(rows.Targets, target)
			}
		}
	}
	for row := range reaches {
		if ms := row.Object.RTT; ms > 0 {
			rows.RTT[row.Object.Cluster] = time.Duration(ms * float64(time.Millisecond))
		}
	}
	changed = statedb.NewWatchSet()
	changed.Add(c1, c2, c3)
	return rows, changed
}

// ListenXDS opens the xDS listener. It returns nil if address is empty.
func ListenXDS(address string) (net.Listener, error) {
	if address == "" {
		return nil, nil
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("xds.listen: %w: choose another port, or stop the process that uses it", err)
	}
	return l, nil
}
