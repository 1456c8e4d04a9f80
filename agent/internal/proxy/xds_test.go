package proxy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/netip"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/l4"
	"causeway/lb"
)

func TestXDSTellsOfL7ServicesAlone(t *testing.T) {
	tables := tabletest.New(t)
	x := &XDS{Tables: tables, Cluster: "east"}
	port := lb.PortKey{Service: lb.Name{Namespace: "web", Name: "shop"}, Port: "80", Protocol: l4.TCP, Family: lb.IPv4}
	other := port
	other.Port = "81"
	tabletest.Put(t, tables, tables.Routes, lb.Route{Port: port, Number: 80, Options: lb.DefaultL7Options()})
	_, changed := x.rows()
	tabletest.Put(t, tables, tables.Targets,
		lb.Target{
			Port: port, Address: netip.MustParseAddr("10.1.1.5"), Number: 8080,
			Cluster: "east", Node: "node1",
		},
		lb.Target{
			Port: other, Address: netip.MustParseAddr("10.1.1.5"), Number: 8081,
			Cluster: "east", Node: "node1",
		})
	if _, err := changed.Wait(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	tabletest.Put(t, tables, tables.Reaches,
		identity.Reach{Cluster: "west", RTT: 1.5},
		identity.Reach{Cluster: "north"})
	rows, _ := x.rows()
	if rows.Self != "east" || len(rows.Routes) != 1 || len(rows.Targets) != 1 || rows.Targets[0].Port != port {
		t.Errorf("rows are %+v", rows)
	}
	if len(rows.RTT) != 1 || rows.RTT["west"] != 1500*time.Microsecond {
		t.Errorf("round trips are %v", rows.RTT)
	}
}

func TestXDSWantsACertificateOfTheCluster(t *testing.T) {
	east, err := pki.NewAuthority("east", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	west, err := pki.NewAuthority("west", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	listener, err := ListenXDS("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	x := &XDS{Tables: tabletest.New(t), Cluster: "east", Hosts: []string{"127.0.0.1"}, Now: time.Now,
		Authority: func(context.Context) (*pki.Authority, error) { return east, nil }}
	tabletest.Run(t, func(ctx context.Context) error { return x.Run(ctx, listener) })
	roots := x509.NewCertPool()
	roots.AddCert(east.Cert)
	for name, test := range map[string]struct {
		by   *pki.Authority
		user string
		ok   bool
	}{
		"a client's": {east, pki.UserXDS, true},
		"an agent's": {east, pki.UserAgent, true},
		"a peer's":   {east, pki.PeerUser("west"), false},
		"somebody's": {east, "client", false},
		"another's":  {west, pki.UserXDS, false},
		"none":       {nil, "", false},
	} {
		config := &tls.Config{RootCAs: roots, NextProtos: []string{"h2"}}
		if test.by != nil {
			pair, err := test.by.Issue(pki.Request{User: test.user}, time.Now())
			if err != nil {
				t.Fatal(err)
			}
			cert, err := pair.TLS()
			if err != nil {
				t.Fatal(err)
			}
			config.Certificates = []tls.Certificate{cert}
		}
		conn, err := tls.DialWithDialer(&net.Dialer{Timeout: tabletest.Timeout}, "tcp",
			listener.Addr().String(), config)
		if err == nil {
			_ = conn.SetReadDeadline(time.Now().Add(tabletest.Timeout))
			_, err = conn.Read(make([]byte, 9)) // the server's settings, or its refusal of the certificate
			conn.Close()
		}
		if (err == nil) != test.ok {
			t.Errorf("a client whose certificate is %s: %v", name, err)
		}
	}
}
