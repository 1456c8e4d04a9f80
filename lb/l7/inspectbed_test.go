package l7

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"maps"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/gate"
	"causeway/lb/l7/state"
	"causeway/policy"
	"causeway/policy/inspection"
	"causeway/policy/manifest"
)

// inspector is a pods' proxy whose connections all count as redirected by the
// policy of one pod. Policies and keys take the same path as in an agent.
type inspector struct {
	*running
	t       *testing.T
	address string
	// direction is set before the first connection.
	direction policy.Direction
	set       atomic.Pointer[policy.Set]
	origin    atomic.Pointer[string]
	dials     atomic.Int32
	secrets   map[string]map[string][]byte
	grants    []inspection.Grant
	root      *inspection.Root
	rules     []*policy.Inspection
}

func newInspector(t *testing.T) *inspector {
	t.Helper()
	// The port is fixed, so each test has an address of its own.
	at := netip.AddrFrom4([4]byte{127, byte(100 + mathrand.N(100)), byte(mathrand.N(256)), byte(1 + mathrand.N(250))})
	l, err := net.Listen("tcp", netip.AddrPortFrom(at, policy.DetourPort).String())
	if err != nil {
		t.Fatal(err)
	}
	in := &inspector{t: t, address: l.Addr().String(), secrets: map[string]map[string][]byte{}}
	cert, key, _ := inspection.NewRoot("east", time.Now())
	if in.root, err = inspection.ParseRoot(cert, key); err != nil {
		t.Fatal(err)
	}
	in.running = startWith(t, defaultEngines, Config{
		Listeners: []net.Listener{l}, Limits: exchange.DefaultLimits(),
		File: stateFile(t, []state.Update{
			{Reset: true}, {Self: &state.Self{Sources: []netip.Addr{at}, Maps: "maps", Flows: true}},
		}),
		OpenMaps: func(string) (gate.Kernel, error) { return in, nil },
		DialOnward: func(ctx context.Context, network string) (net.Conn, error) {
			in.dials.Add(1)
			return new(net.Dialer).DialContext(ctx, network, *in.origin.Load())
		},
	})
	<-in.acceptor.started
	return in
}

func (in *inspector) Detour(netip.AddrPort, netip.Addr, policy.Protocol) (policy.Flow, error) {
	loopback := netip.MustParseAddr("127.0.0.1")
	return policy.Flow{Direction: in.direction, Pod: loopback, Peer: loopback, Protocol: policy.TCP, Port: 443}, nil
}

func (in *inspector) Standing(*policy.Flow) (policy.Standing, error) {
	set := cmp.Or(in.set.Load(), new(policy.Set))
	return policy.Standing{Set: set.ID, Peers: slices.Collect(maps.Keys(set.Names))}, nil
}

func (*inspector) Admit(_, _ netip.Addr, _ []policy.ID, _ time.Duration) error { return nil }
func (*inspector) Deny(policy.Flow, policy.Denial) error                       { return nil }

func (in *inspector) Secret(_ context.Context, _, name string) (map[string][]byte, error) {
	if in.secrets[name] == nil {
		return nil, inspection.ErrNotFound
	}
	return in.secrets[name], nil
}

func (in *inspector) Grants(context.Context, string) ([]inspection.Grant, error) {
	return in.grants, nil
}
func (in *inspector) Root(context.Context) (*inspection.Root, error) { return in.root, nil }

// pair stores a Secret as cert-manager writes it.
func (in *inspector) pair(name string, hosts ...string) keyPair {
	pair := newKeyPair(in.t, name, hosts...)
	in.secrets[name] = map[string][]byte{
		"tls.crt": []byte(pair.Chain), "tls.key": []byte(pair.Key), "ca.crt": []byte(pair.Chain),
	}
	return pair
}

// enforce sets an annotated policy with these toPorts entries, and sends its keys.
func (in *inspector) enforce(entries ...string) {
	in.t.Helper()
	in.enforceWithoutKeys(entries...)
	in.sendKeys()
}

func (in *inspector) enforceWithoutKeys(entries ...string) {
	in.t.Helper()
	in.enforceRules("{toPorts: [" + port443 + strings.Join(entries, "}, "+port443) + "}]}")
}

const port443 = `{ports: [{port: "443"}], `

// enforceRules sets a policy without its keys. All of its FQDNs have the origin's address.
func (in *inspector) enforceRules(rules ...string) {
	in.t.Helper()
	spec := fmt.Appendf(nil, "spec: {endpointSelector: {}, %s: [%s]}", in.direction, strings.Join(rules, ", "))
	body, err := yaml.YAMLToJSON(spec)
	if err != nil {
		in.t.Fatal(err)
	}
	in.enforceDocument(&policy.Document{
		Kind: policy.KindCilium, Namespace: "shop", Inspect: "true", Body: body,
	}, map[string]string{"io.kubernetes.pod.namespace": "shop"})
}

// enforceDocument sets a policy without its keys, for a pod with these labels.
func (in *inspector) enforceDocument(d *policy.Document, labels map[string]string) {
	in.t.Helper()
	p, err := manifest.Parse(d)
	if err != nil {
		in.t.Fatal(err)
	}
	pod := policy.End{Kind: policy.Pod, Labels: labels}
	set := policy.Compile([]*policy.Policy{p}, &pod, nil)
	in.rules = inspection.RulesFor(p, []policy.End{pod})
	in.set.Store(set)
	in.feed.apply([]state.Update{{Set: set}})
}

func (in *inspector) sendKeys() {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	public, _ := x509.MarshalPKIXPublicKey(key.Public())
	r, err := inspection.Provide(in.t.Context(), in, "node1", in.rules,
		inspection.Request{PublicKey: public}, time.Now())
	if err != nil {
		in.t.Error(err)
	}
	keys := &inspection.Keys{Secrets: r.Secrets}
	if private, _ := x509.MarshalPKCS8PrivateKey(key); r.Certificate != nil {
		keys.Issuer = &inspection.Issuer{Certificate: r.Certificate, Key: private}
	}
	in.feed.apply([]state.Update{{Keys: keys}})
}

// trust returns a client's configuration with the inspection root.
func (in *inspector) trust(name string, protocols ...string) *tls.Config {
	cfg := &tls.Config{ServerName: name, NextProtos: protocols, RootCAs: x509.NewCertPool()}
	cfg.RootCAs.AppendCertsFromPEM([]byte(in.root.Bundle()))
	return cfg
}

// serve starts the origin, with TLS unless cfg is nil.
func (in *inspector) serve(h http.HandlerFunc, cfg *tls.Config) {
	s := httptest.NewUnstartedServer(h)
	// Handshakes are meant to fail.
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetHTTP2(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.TLS = cfg
	if cfg != nil {
		s.StartTLS()
	} else {
		s.Start()
	}
	in.t.Cleanup(func() { s.CloseClientConnections(); s.Close() })
	in.origin.Store(new(s.Listener.Addr().String()))
}

// https starts an origin for api.example and www.example, whose CA is in the
// Secret origin-ca.
func (in *inspector) https(h http.HandlerFunc, protocols ...string) keyPair {
	pair := newKeyPair(in.t, "origin", "api.example", "www.example")
	in.secrets["origin-ca"] = map[string][]byte{"ca.crt": []byte(pair.Chain)}
	in.serve(h, &tls.Config{Certificates: []tls.Certificate{pair.tls}, NextProtos: protocols})
	return pair
}

func (in *inspector) handshake(cfg *tls.Config) (*tls.Conn, error) {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: time.Minute}, "tcp", in.address, cfg)
	if err == nil {
		conn.SetDeadline(time.Now().Add(time.Minute))
		in.t.Cleanup(func() { conn.Close() })
	}
	return conn, err
}

// connect returns a client with exactly one connection.
func (in *inspector) connect(http2 bool, cfg *tls.Config) http.RoundTripper {
	in.t.Helper()
	scheme := "https"
	if cfg == nil {
		scheme = "http"
	}
	conn, err := clientOf(in.t, in.address, http2, cfg).NewClientConn(in.t.Context(), scheme, "api.example:443")
	if err != nil {
		in.t.Fatal(err)
	}
	in.t.Cleanup(func() { conn.Close() })
	return conn
}
