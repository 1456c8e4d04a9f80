package proxy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity/pki"
	"causeway/lb/l7/xds"
)

// xdsPause is the least time between two rounds of news to clients: in a rolling update many rows change at once.
const xdsPause = 100 * time.Millisecond

// xdsCertTimeout bounds the wait for the store when a certificate is made.
const xdsCertTimeout = 5 * time.Second

// XDS serves L7 load balancing configuration to Envoy and gRPC clients.
type XDS struct {
	Tables    *table.Tables
	Cluster   string
	Authority func(context.Context) (*pki.Authority, error)
	Hosts     []string // SANs of the server certificate
	Now       func() time.Time

	mu     sync.Mutex
	by     *pki.Authority // that signed leaf
	serves *tls.Certificate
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
		failed <- x.follow(ctx, server)
	}()
	err := server.Serve(ctx, listener, &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		return x.config(hello.Context())
	}})
	cancel()
	if err != nil {
		return fmt.Errorf("serving xDS: %w", err)
	}
	return <-failed
}

// follow keeps the server in step with the tables until ctx ends.
func (x *XDS) follow(ctx context.Context, server *xds.Server) error {
	for {
		rows, changed := x.rows()
		if err := server.Set(xds.Resources(rows)); err != nil {
			return fmt.Errorf("xDS: %w", err)
		}
		// Changes that come close after one another are told together.
		if _, err := changed.Wait(ctx, xdsPause); err != nil {
			return nil // ctx has ended
		}
	}
}

// rows takes what resources are made of, and what tells when it changes.
func (x *XDS) rows() (rows xds.Rows, changed *statedb.WatchSet) {
	t := x.Tables
	txn := t.DB.ReadTxn()
	routes, c1 := t.Routes.AllWatch(txn)
	targets, c2 := t.Targets.AllWatch(txn)
	reaches, c3 := t.Reaches.AllWatch(txn)
	rows = xds.Rows{Self: x.Cluster, RTT: map[string]time.Duration{}}
	routed := map[string]bool{}
	for row := range routes {
		rows.Routes = append(rows.Routes, row.Object)
		routed[row.Object.Port.String()] = true
	}
	for row := range targets {
		if routed[row.Object.Port.String()] {
			rows.Targets = append(rows.Targets, row.Object)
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

// config is what a client is met with: a certificate of the cluster's authority, made when it is needed and kept in memory alone, for one of the same.
func (x *XDS) config(ctx context.Context) (*tls.Config, error) {
	ctx, cancel := context.WithTimeout(ctx, xdsCertTimeout)
	defer cancel()
	authority, err := x.Authority(ctx)
	if err != nil {
		return nil, err
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.serves == nil || !x.by.Cert.Equal(authority.Cert) || pki.Due(x.serves.Leaf, x.Now()) {
		pair, err := authority.Issue(pki.Request{User: "xds", Server: true, Hosts: x.Hosts}, x.Now())
		if err != nil {
			return nil, err
		}
		cert, err := pair.TLS()
		if err != nil {
			return nil, err
		}
		x.by, x.serves = authority, &cert
	}
	clients := x509.NewCertPool()
	clients.AddCert(authority.Cert)
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{*x.serves}, NextProtos: []string{"h2"}, Time: x.Now,
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: clients,
		// A resumed session would carry a certificate that has ended since.
		SessionTicketsDisabled: true,
		VerifyConnection:       xdsMay,
	}, nil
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

// xdsMay lets this cluster's own clients in alone: the authority signs for its peers too, who may know what is exported and no more.
func xdsMay(state tls.ConnectionState) error {
	if len(state.PeerCertificates) > 0 {
		switch state.PeerCertificates[0].Subject.CommonName {
		case pki.UserXDS, pki.UserAgent:
			return nil
		}
	}
	return fmt.Errorf("the certificate is not for user %s: create one with \"clustermesh certs issue\"", pki.UserXDS)
}
